// Shows the transfers below the overview. Without any, the style sheet hides the section.

/** @import { Transfer } from './api.js' */
/** @import { State } from './main.js' */
import { find, html, update } from './dom.js'
import { bytes, count, duration, plural } from './format.js'
import { nodeLabel } from './nodes.js'

/** @type {Record<string, string | undefined>} */
const KINDS = { ownership: 'ownership handoff', hinted: 'hinted handoff' }
const MAX_GROUPS = 40

/**
 * @param {Transfer[]} transfers
 * @param {(transfer: Transfer) => number} valueOf
 */
const sum = (transfers, valueOf) => transfers.reduce((total, transfer) => total + valueOf(transfer), 0)

/**
 * Groups transfers by a key, in the order of their first transfers.
 * @param {Transfer[]} transfers
 * @param {(transfer: Transfer) => string} keyOf
 */
function groupBy(transfers, keyOf) {
  /** @type {Map<string, Transfer[]>} */
  const groups = new Map()
  for (const transfer of transfers) {
    const key = keyOf(transfer)
    if (!groups.has(key)) groups.set(key, [])
    groups.get(key)?.push(transfer)
  }
  return [...groups.values()]
}

/** @param {Transfer} transfer */
const isActive = transfer => transfer.state === 'active'

/** @param {Transfer[]} transfers */
const partitions = transfers => (transfers.length === 1 ? `partition ${transfers[0].partition}` : `${count(transfers.length)} partitions`)

/**
 * Returns a progress bar and a line for transfers that are sending data.
 * @param {Transfer[]} active
 */
function progress(active) {
  const done = sum(active, transfer => transfer.keys_done)
  const total = sum(active, transfer => transfer.keys_total)
  const perSecond = sum(active, transfer => transfer.keys_per_s)
  const secondsLeft = Math.max(...active.map(transfer => transfer.eta_s ?? 0))
  // Raft replicas report only the progress of snapshots, and a source that has not reported has no total.
  const hasProgress = total > 0 && active.some(transfer => !transfer.keyspace || transfer.bytes_done > 0)
  const facts = [
    partitions(active),
    hasProgress ? `${count(done)} of ${plural(total, 'key')}` : total > 0 && plural(total, 'key'),
    perSecond > 0 && `${count(perSecond)} keys/s`,
    secondsLeft > 0 && `${duration(1000 * secondsLeft)} left`,
  ]
  return [
    html('progress', { max: hasProgress && total, value: hasProgress && done, 'aria-label': 'keys' }),
    html('div', { class: 'small' }, facts.filter(Boolean).join(' · ')),
  ]
}

/**
 * Returns a line for transfers that wait for the same reason.
 * @param {Transfer[]} waiting
 */
function waitingLine(waiting) {
  const reason = waiting[0].waiting_for
  return html('div', { class: 'small dim' }, `${partitions(waiting)} waiting${reason ? ` for ${reason}` : ''}`)
}

/**
 * Renders the transfers of one kind from one node to another.
 * @param {State} state
 * @param {Transfer[]} group
 */
function groupItem(state, group) {
  const [{ kind, keyspace, from, to }] = group
  const active = group.filter(isActive)
  const waiting = group.filter(transfer => !isActive(transfer) || transfer.waiting_for)
  const errors = new Set(group.flatMap(transfer => transfer.last_error ?? []))
  return html('li', {},
    html('b', {}, nodeLabel(state, from), ' → ', nodeLabel(state, to)), ` ${KINDS[kind] ?? kind}`, keyspace && ` of ${keyspace}`,
    active.length > 0 && progress(active),
    groupBy(waiting, transfer => transfer.waiting_for ?? '').map(waitingLine),
    [...errors].map(error => html('div', { class: 'small bad' }, error)))
}

/** @param {State} state */
export function renderTransfers(state) {
  if (!state.status) return
  const { transfers } = state.status
  const groups = groupBy(transfers, ({ from, to, kind, keyspace }) => JSON.stringify([from, to, kind, keyspace]))
  // The node sorts by partition, which would reorder the groups whenever a transfer completes.
  /** @param {Transfer[]} group */
  const sortKey = group => [Number(!group.some(isActive)), group[0].from, group[0].to, group[0].kind, group[0].keyspace].join(' ')
  groups.sort((a, b) => sortKey(a).localeCompare(sortKey(b), 'en', { numeric: true }))
  const items = groups.slice(0, MAX_GROUPS).map(group => groupItem(state, group))
  const omitted = groups.length - items.length
  update(find('#transfers ul'), items, omitted > 0 && html('li', { class: 'empty' }, `${omitted} more: rkv cluster transfers`))

  const active = transfers.filter(isActive).length
  const bytesLeft = sum(transfers, transfer => (transfer.settled ? 0 : Math.max(0, transfer.bytes_total - transfer.bytes_done)))
  update(find('#transfers .note'), `${count(active)} active, ${count(transfers.length - active)} waiting`,
    bytesLeft > 0 && ` · at least ${bytes(bytesLeft)} left`)
}
