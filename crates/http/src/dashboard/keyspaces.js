// Shows the quorum and Raft keyspaces, with the leaders of their shards.

/** @import { ChangeLog, Keyspace, Shard } from './api.js' */
/** @import { State } from './main.js' */
import { find, html, known, tableHead, unknown, update } from './dom.js'
import { bytes, count, duration, plural } from './format.js'
import { nodeLabel } from './nodes.js'

/** @type {Record<string, string | undefined>} */
const RULES = { lww: 'last write wins', siblings: 'siblings', machine: 'state machine' }

/** @param {Keyspace} keyspace */
const usesRaft = ({ rule }) => rule === 'strong' || rule === 'machine'

/** @param {Keyspace | Shard} counted */
const keys = counted => (counted.keys_known ? count(counted.keys) : unknown('A leader or all replicas of a partition did not report'))

/**
 * Returns the leaders of `shards`, each with its number of shards if there are several.
 * @param {State} state
 * @param {Shard[]} shards
 */
function leaders(state, shards) {
  /** @type {Map<string | null, number>} */
  const counts = new Map([null, ...(state.status?.members.map(member => member.name) ?? [])].map(name => [name, 0]))
  for (const { leader } of shards) counts.set(leader, (counts.get(leader) ?? 0) + 1)
  return html('div', { class: 'leaders' }, [...counts].map(([leader, led]) => led > 0 && html('span', {},
    leader === null ? html('span', { class: 'badge is-bad' }, 'no leader') : nodeLabel(state, leader),
    led > 1 && html('span', { class: 'small dim' }, ` ×${led}`))))
}

/**
 * @param {State} state
 * @param {Shard} shard
 */
const shardRow = (state, shard) => html('tr', {},
  html('td', {}, `${shard.first_slot}–${shard.last_slot}`,
    html('div', { class: 'warn' }, [shard.state, shard.waits_for].filter(Boolean).join(': '))),
  html('td', {}, leaders(state, [shard])),
  html('td', {}, shard.nodes.join(', ') || unknown()),
  html('td', { class: 'number' }, known(shard.load, count)),
  html('td', { class: 'number' }, keys(shard)))

/**
 * @param {(string | false | null)[]} facts
 * @param {(string | false | null)[]} problems
 */
const detail = (facts, problems) =>
  html('div', { class: `small ${problems.some(Boolean) ? 'warn' : 'dim'}` }, [...facts, ...problems].filter(Boolean).join(' · '))

/**
 * Returns a line for a change log, and one for each of its consumers.
 * @param {ChangeLog} log
 */
const changeLog = log => [
  detail(['change log', log.bytes !== null && bytes(log.bytes), log.retained_ms !== null && `covers ${duration(log.retained_ms)}`,
    log.export_lag_ms !== undefined && `export lag ${duration(log.export_lag_ms)}`,
    log.horizon_lag_ms !== undefined && `keeps ${duration(log.horizon_lag_ms)} of tombstones for the other site`],
    [log.is_truncated && 'cut short by its size limit', log.error]),
  ...log.consumers.map(it => detail([`${it.name} is ${duration(it.lag_ms)} behind`, it.activity], [it.has_gap && 'has a gap', it.error])),
]

/**
 * @param {State} state
 * @param {Keyspace} keyspace
 */
function rows(state, keyspace) {
  const { name, rule, properties, shards = [] } = keyspace
  const isRaft = usesRaft(keyspace)
  const settings = Object.entries(properties).map(([property, value]) => `${property}=${value}`)
  const replicas = shards.length === 1 && shards[0].nodes.length > 0 && `Replicas on ${shards[0].nodes.join(', ')}`
  return html('tbody', { 'data-keyspace': name },
    html('tr', {},
      html('td', {}, html('b', {}, name), ' ', html('span', { class: 'small dim' }, [RULES[rule], ...settings].filter(Boolean).join(' · ')),
        state.status?.change_logs.filter(log => log.keyspace === name).flatMap(changeLog)),
      html('td', {}, html('span', { class: `badge ${isRaft ? 'is-info' : 'is-plain'}` }, isRaft ? 'Raft' : 'Quorum')),
      html('td', { title: replicas }, shards.length > 0 ? leaders(state, shards)
        : html('span', { class: 'small dim' }, isRaft ? 'not used yet' : 'not needed')),
      html('td', { class: 'number' }, keys(keyspace))),
    (shards.length > 1 || shards.some(shard => shard.state ?? shard.waits_for)) && html('tr', { class: 'shards' },
      html('td', { colspan: 4 }, html('details', {},
        html('summary', { class: 'dim' }, plural(shards.length, 'shard')),
        html('table', {},
          tableHead(['Slots', 'Leader', 'Replicas', 'Ops/s', 'Keys'], 3),
          html('tbody', {}, shards.map(shard => shardRow(state, shard))))))))
}

/** @param {State} state */
export function renderKeyspaces(state) {
  const { keyspaces, errors } = state
  const raft = keyspaces?.filter(usesRaft).length ?? 0
  const summary = keyspaces ? `${keyspaces.length - raft} quorum, ${raft} Raft` : errors.keyspaces && `Unknown: ${errors.keyspaces}`
  update(find('#keyspaces .note'), summary)
  const head = keyspaces && tableHead(['Name', 'Type', 'Leader', 'Keys'], 3)
  update(find('#keyspaces table'), head, keyspaces?.map(keyspace => rows(state, keyspace)))
}
