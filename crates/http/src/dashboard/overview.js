// Shows the cluster's health, its totals and its alarms.

/** @import { Field, Status } from './api.js' */
/** @import { Child } from './dom.js' */
/** @import { State } from './main.js' */
import { find, html, unknown, update } from './dom.js'
import { bytes, count, duration, plural, rate } from './format.js'
import { currentValue } from './history.js'

/** Further alarms are folded. */
const MAX_VISIBLE_ALARMS = 3

/**
 * Renders a message from the node, with `backticked` commands as code.
 * @param {string} text
 */
const prose = text => text.split('`').map((part, index) => (index % 2 ? html('code', {}, part) : part))

/**
 * Returns the colour, title and explanation of the cluster's state.
 * @param {State} state
 */
function healthOf({ status, errors, statusAt }) {
  if (errors.status) {
    const age = status ? `The values below are ${duration(Date.now() - statusAt)} old.` : errors.status
    return ['is-bad', `${status?.node ?? 'The node'} is not responding`, age]
  }
  if (!status) return ['is-plain', 'Loading…', '']
  const { partitions, shards } = status
  const problems = [
    partitions.no_quorum > 0 && `${plural(partitions.no_quorum, 'partition')} without a quorum`,
    shards.without_leader > 0 && `${plural(shards.without_leader, 'Raft group')} without a leader`,
  ].filter(Boolean).join(', ')
  if (status.health === 'no-quorum') return ['is-bad', 'No quorum', problems || 'A node cannot reach a leader']
  if (problems) return ['is-warn', 'Degraded', problems]
  if (status.health !== 'ok') return ['is-warn', 'Degraded', 'Every partition still has a quorum']
  return ['is-ok', 'Healthy', 'All replicas are serving']
}

/**
 * @param {string} title
 * @param {Child[]} value
 */
const fact = (title, ...value) => html('div', {}, html('dt', {}, title), html('dd', {}, value))

/**
 * @param {number} part
 * @param {number} all
 * @param {string} colour The colour of a part that is less than all.
 */
const share = (part, all, colour = 'bad') => [html('span', { class: part < all && colour }, count(part)), html('small', {}, ` / ${count(all)}`)]

/**
 * @param {State} state
 * @param {Status} status
 */
function facts({ history }, { members, partitions, shards, hints }) {
  const responding = members.filter(member => member.version !== null).length
  /**
   * Names the nodes that a total covers, unless it covers all.
   * @param {number} reporting
   */
  const coverage = reporting => reporting < members.length &&
    html('span', { class: 'coverage' }, reporting === responding ? 'reachable nodes' : `${reporting} of ${members.length} nodes`)
  /** @type {(fields: Field[], format: (value: number) => string) => Child[]} */
  const total = (fields, format) => {
    const values = members.flatMap(member => currentValue(history, member, fields) ?? [])
    if (values.length === 0) return [unknown('No node has a recent sample')]
    return [format(values.reduce((sum, value) => sum + value)), coverage(values.length)]
  }
  return [
    fact('Nodes up', ...share(responding, members.length)),
    fact('Partitions ok', ...share(partitions.ok, partitions.ok + partitions.degraded + partitions.no_quorum,
      partitions.no_quorum > 0 ? 'bad' : 'warn')),
    fact('Raft leaders', ...share(shards.all - shards.without_leader, shards.all)),
    fact('Requests/s', ...total(['reads_per_s', 'writes_per_s'], rate)),
    fact('Data size', ...total(['data_bytes'], bytes)),
    fact('Hints', count(hints), coverage(responding)),
  ]
}

/**
 * @param {string} colour
 * @param {string} text
 * @param {string} [remedy]
 */
const alarm = (colour, text, remedy) =>
  html('div', { class: `alarm ${colour}` }, prose(text), remedy && html('div', { class: 'small dim' }, prose(remedy)))

/**
 * Combines the warnings that several members have in common.
 * @param {Status} status
 */
function groupWarnings({ warnings, members }) {
  /** @type {Map<string, string[]>} */
  const nodesByText = new Map()
  for (const warning of warnings) {
    const node = members.find(member => warning.startsWith(`${member.name}: `))?.name
    const text = node ? warning.slice(node.length + 2) : warning
    nodesByText.set(text, [...(nodesByText.get(text) ?? []), ...(node ? [node] : [])])
  }
  return [...nodesByText].map(([text, nodes]) => {
    const subject = nodes.length > 1 && nodes.length === members.length ? 'All nodes' : nodes.join(', ')
    return subject ? `${subject}: ${text}` : text
  })
}

/** @param {Status} status */
function alarms(status) {
  const joining = status.members.filter(member => member.status === 'joining').map(member => member.name)
  const all = [
    ...status.troubles.filter(it => !it.consequence_of).map(({ node, what, remedy, since_ms }) =>
      alarm('is-bad', `${node}: ${what}${since_ms ? `, for ${duration(status.now_ms - since_ms)}` : ''}`, remedy)),
    ...status.rebuilding.map(({ node, partitions, raft_replicas }) => {
      const left = [partitions > 0 && plural(partitions, 'partition'), raft_replicas > 0 && plural(raft_replicas, 'Raft replica')]
      return alarm('is-warn', `${node}: rebuilding ${left.filter(Boolean).join(' and ')}`)
    }),
    joining.length > 0 && alarm('is-info', `${joining.join(', ')} requested to join`,
      'review the change with `rkv cluster plan`, then run `rkv cluster commit`'),
    status.joining && alarm('is-info', `This node has requested to join ${status.joining}`,
      'commit the join there with `rkv cluster commit`'),
    status.handoff_paused && alarm('is-warn', 'Transfers are paused', 'resume them with `rkv cluster handoff resume`'),
    ...groupWarnings(status).map(text => alarm('is-warn', text)),
  ].filter(Boolean)
  const folded = all.splice(MAX_VISIBLE_ALARMS)
  return [...all, folded.length > 0 && html('details', {}, html('summary', {}, `${folded.length} more`), folded)]
}

/** @param {Status} status */
function otherDashboards({ members, node }) {
  const others = members.filter(member => member.http && member.name !== node)
  const links = others.flatMap(member => [html('a', { href: `//${member.http}/` }, member.name), ' '])
  return others.length > 0 && html('div', { class: 'alarm is-bad' }, 'Open the dashboard of another member: ', links)
}

/** @param {State} state */
export function renderOverview(state) {
  const { status, errors } = state
  const [colour, title, explanation] = healthOf(state)
  for (const name of ['is-ok', 'is-warn', 'is-bad']) find('#overview').classList.toggle(name, name === colour)
  document.body.classList.toggle('stale', Boolean(errors.status))
  update(find('#health'), html('strong', {}, title), html('span', { class: 'dim' }, explanation))
  if (!status) return
  document.title = `${colour === 'is-ok' ? '' : `⚠ ${title} – `}${status.cluster} dashboard`
  update(find('#name'), status.cluster)
  const source = errors.status ? `no response from ${status.node}` : `live from ${status.node}`
  update(find('#source'), html('span', { class: `dot ${errors.status ? 'is-bad' : 'is-ok'}` }, source))
  update(find('#facts'), facts(state, status))
  update(find('#alarms'), errors.status ? otherDashboards(status) : alarms(status))
}
