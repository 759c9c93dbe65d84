// Shows one row per member.

/** @import { Field, Member, Status } from './api.js' */
/** @import { Child } from './dom.js' */
/** @import { State } from './main.js' */
import { find, html, known, tableHead, unknown, update } from './dom.js'
import { bytes, count, duration, percent, plural, rate } from './format.js'
import { currentValue, seriesOf } from './history.js'

/** The number of node colours in style.css. */
const COLOURS = 12
/** Smaller clock offsets are not shown. */
const MIN_CLOCK_OFFSET_MS = 50
const COLUMNS = ['Requests/s', 'CPU', 'Memory', 'Connections', 'Data size', 'Disk free', 'Leads', 'Ring']

/**
 * Returns the class that gives a node its colour throughout the page.
 * @param {State} state
 * @param {string} name
 */
export function nodeColour({ status }, name) {
  const index = status?.members.findIndex(member => member.name === name) ?? -1
  return index < 0 ? 'is-plain' : `n${index % COLOURS}`
}

/**
 * @param {State} state
 * @param {string} name
 */
export const nodeLabel = (state, name) => html('span', { class: `dot ${nodeColour(state, name)}` }, name)

/**
 * Returns the colour and the text of a member's state.
 * @param {Status} status
 * @param {Member} member
 */
function stateOf({ now_ms, troubles }, member) {
  /** @param {number | null} ms */
  const since = ms => (ms ? ` ${duration(now_ms - ms)}` : '')
  if (!member.reachable) return ['is-bad', `unreachable${since(member.unreachable_since_ms)}`]
  if (member.version === null) return ['is-bad', 'not responding']
  if (member.status !== 'valid') return ['is-warn', member.status]
  if (troubles.some(alarm => alarm.node === member.name)) return ['is-warn', 'up, with alarm']
  return ['is-ok', `up${since(member.up_since_ms)}`]
}

/**
 * Returns the number of Raft groups that a member leads, or null if that is unknown.
 * @param {State} state
 * @param {Member} member
 */
function ledGroups({ keyspaces }, member) {
  if (!keyspaces || member.version === null) return null
  return keyspaces.flatMap(keyspace => keyspace.shards ?? []).filter(shard => shard.leader === member.name).length
}

/**
 * Describes a member's running or last scrub.
 * @param {Status} status
 * @param {string} name
 */
function scrubOf({ scrubs, now_ms }, name) {
  const scrub = scrubs.find(scrub => scrub.node === name)
  const found = scrub?.pass?.corruptions ? `, found ${plural(scrub.pass.corruptions, 'corruption')}` : ''
  if (scrub?.state === 'running') return `scrub ${scrub.pass?.phase} ${scrub.pass?.percent}%${found}`
  return scrub?.completed_ms && `scrubbed ${duration(now_ms - scrub.completed_ms)} ago${found}`
}

/**
 * @param {Status} status
 * @param {Member} member
 */
function details(status, { name, peer, version, zone, weight, clock_ahead_ms }) {
  const offset = Math.abs(clock_ahead_ms ?? 0)
  return [
    peer,
    version && `v${version}`,
    zone && `zone ${zone}`,
    weight !== 1 && `weight ${weight}`,
    offset >= MIN_CLOCK_OFFSET_MS && `clock ${offset} ms ${offset === clock_ahead_ms ? 'ahead' : 'behind'}`,
    scrubOf(status, name),
  ].filter(Boolean).join(' · ')
}

/**
 * @param {State} state
 * @param {Status} status
 * @param {Member} member
 */
function row(state, status, member) {
  const { name, vnodes_percent: share, pending_vnodes_percent: pending } = member
  const reason = member.version === null ? 'The node did not report'
    : seriesOf(state.history, name) ? 'No recent sample' : 'No history yet. Older versions record none.'
  /** @type {(fields: Field[], format: (value: number) => string) => Child} */
  const current = (fields, format) => {
    const value = currentValue(state.history, member, fields)
    return value === null ? unknown(reason) : format(value)
  }
  const values = [
    current(['reads_per_s', 'writes_per_s'], rate),
    current(['cpu_percent'], percent),
    current(['memory_bytes'], bytes),
    current(['connections'], count),
    current(['data_bytes'], bytes),
    known(member.disk_free_bytes, bytes),
    known(ledGroups(state, member), count),
    pending === null ? percent(share) : `${percent(share)} → ${percent(pending)}`,
  ]
  const [colour, text] = stateOf(status, member)
  const isSelected = state.selectedNode === name
  return html('tr', { 'data-node': name, class: isSelected && 'selected' },
    html('td', {},
      html('button', { 'aria-pressed': String(isSelected) }, nodeLabel(state, name)),
      html('div', { class: 'small dim' }, details(status, member))),
    html('td', {}, html('span', { class: `badge ${colour}` }, text)),
    values.map((value, index) => html('td', { class: 'number', 'data-label': COLUMNS[index] }, value)))
}

/** @param {State} state */
export function renderNodes(state) {
  const { status, selectedNode } = state
  if (!status) return
  const rows = status.members.map(member => row(state, status, member))
  update(find('#nodes table'), tableHead(['Node', 'State', ...COLUMNS], 2), html('tbody', {}, rows))
  update(find('#nodes .note'), selectedNode ? `Select ${selectedNode} again to show all nodes` : 'Select a node to show it alone')
}
