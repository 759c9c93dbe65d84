// Shows the lists of events and slow commands.

/** @import { State } from './main.js' */
import { find, html, update } from './dom.js'
import { clock, latency } from './format.js'
import { nodeLabel } from './nodes.js'

/** @type {Record<string, {label: string, colour: string, filter?: string} | undefined>} */
const EVENT_STYLES = {
  started: { label: 'start', colour: 'is-ok', filter: 'nodes' },
  node_down: { label: 'down', colour: 'is-bad', filter: 'nodes' },
  node_up: { label: 'up', colour: 'is-ok', filter: 'nodes' },
  membership: { label: 'member', colour: 'is-plain', filter: 'nodes' },
  transfers: { label: 'handoff', colour: 'is-plain', filter: 'nodes' },
  keyspace: { label: 'keyspace', colour: 'is-plain' },
  election: { label: 'election', colour: 'is-info', filter: 'elections' },
  alarm: { label: 'alarm', colour: 'is-warn', filter: 'alarms' },
  alarm_cleared: { label: 'cleared', colour: 'is-ok', filter: 'alarms' },
}
const MAX_SLOW_COMMANDS = 100

/** @param {string} kind */
export const eventStyle = kind => EVENT_STYLES[kind] ?? { label: 'event', colour: 'is-plain' }

/**
 * Returns the time of day, with the date if that is not today.
 * @param {number} ms
 */
function timestamp(ms) {
  const date = new Date(ms)
  const isToday = date.toDateString() === new Date().toDateString()
  const day = isToday ? '' : `${date.toLocaleDateString('en-GB', { day: 'numeric', month: 'short' })} `
  return html('time', { title: date.toString() }, day + clock(ms))
}

/** @param {string} text */
const placeholder = text => html('li', { class: 'empty' }, text)

/** @param {State} state */
export function renderEvents({ history, errors, eventFilter }) {
  const events = history?.events.filter(event => eventFilter === 'all' || eventStyle(event.kind).filter === eventFilter)
  const items = events?.map(({ at_ms, kind, text, seen_by }) => {
    const { label, colour } = eventStyle(kind)
    // A node that was itself cut off reports that all others were unreachable.
    const observer = seen_by.length === 1 && (kind === 'node_down' || kind === 'node_up') && ` seen by ${seen_by[0]}`
    return html('li', { 'data-kind': kind }, timestamp(at_ms), html('span', { class: `badge ${colour}` }, label),
      html('span', { title: `Seen by ${seen_by.join(', ')}` }, text, html('span', { class: 'small dim' }, observer)))
  })
  const absent = events ? 'No events.' : errors.history ? `Unknown: ${errors.history}` : 'Loading…'
  update(find('#events ol'), items?.length ? items : placeholder(absent))
}

/**
 * Renders the arguments of a command. Each is isolated, so that right-to-left text cannot reorder
 * them, and quoted if its boundaries would be unclear.
 * @param {string[]} args
 */
const command = args => args.flatMap(arg => [html('bdi', {}, /^[^\s"]+$/.test(arg) ? arg : `"${arg.replaceAll('"', '\\"')}"`), ' '])

/** @param {State} state */
export function renderSlowLog(state) {
  const { slowLog, errors, selectedNode } = state
  /** @param {string} node */
  const isShown = node => selectedNode === null || node === selectedNode
  const entries = slowLog?.entries.filter(entry => isShown(entry.node)).slice(0, MAX_SLOW_COMMANDS)
  const items = entries?.map(entry => html('li', {},
    timestamp(entry.at_ms),
    html('b', { class: 'number' }, latency(entry.duration_us)),
    nodeLabel(state, entry.node),
    html('code', {}, command(entry.args)),
    html('span', { class: 'client small dim' }, html('bdi', {}, entry.client_name), ` ${entry.client}`)))
  const missing = slowLog?.missing.filter(isShown) ?? []
  const none = missing.length > 0 ? 'No slow commands were reported.' : 'No slow commands.'
  const absent = slowLog ? none : errors.slowLog ? `Unknown: ${errors.slowLog}` : 'Loading…'
  update(find('#slowlog ol'), items?.length ? items : placeholder(absent))
  update(find('#slowlog .note'), missing.length > 0
    ? html('span', { class: 'warn' }, `Unknown for ${missing.join(', ')}`)
    : slowLog && `Newest commands of ${selectedNode ?? 'all nodes'}`)
}
