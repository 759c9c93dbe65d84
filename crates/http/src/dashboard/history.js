// Keeps the page's copy of the history current, and reads values from it.

/** @import { Field, History, Member, Series } from './api.js' */
import { getHistory } from './api.js'

const FULL_SECONDS = 3600
/** The length of an update. It overlaps the copy, because samples of other nodes arrive late. */
const UPDATE_SECONDS = 120
/** The time after which the whole history is loaded again, to pick up older samples. */
const RELOAD_MS = 60_000
/** The number of intervals for which a sample counts as current. */
const CURRENT_INTERVALS = 5

let loadedAt = 0

/**
 * Returns `previous` with the newest samples and events.
 * @param {History | null} previous
 */
export async function refreshHistory(previous) {
  if (previous && Date.now() - loadedAt < RELOAD_MS) {
    const extended = extend(previous, await getHistory(UPDATE_SECONDS))
    if (extended) return extended
  }
  const history = await getHistory(FULL_SECONDS)
  loadedAt = Date.now()
  return history
}

/**
 * Appends `recent` to `previous`. Returns null if it does not continue it, or if the node has
 * obtained older samples.
 * @param {History} previous
 * @param {History} recent
 * @returns {History | null}
 */
function extend(previous, recent) {
  const shift = (recent.end_ms - previous.end_ms) / recent.interval_ms
  if (shift < 0 || recent.start_ms > previous.end_ms) return null
  const overlapFrom = (recent.start_ms - previous.start_ms) / recent.interval_ms
  const nodes = structuredClone(recent.nodes)
  for (const [name, series] of Object.entries(nodes)) {
    const old = seriesOf(previous, name)
    if (!old || series.since_ms < old.since_ms) return null
    for (const [field, values] of Object.entries(series)) {
      if (Array.isArray(values)) values.unshift(...old[/** @type {Field} */ (field)].slice(shift, overlapFrom))
    }
  }
  return { ...recent, start_ms: previous.start_ms + shift * recent.interval_ms, nodes }
}

/**
 * @param {History | null} history
 * @param {string} node
 */
export const seriesOf = (history, node) => (history && Object.hasOwn(history.nodes, node) ? history.nodes[node] : null)

/**
 * Returns the sum of `fields` at `index`, or null if one is unknown.
 * @param {Series | null} series
 * @param {Field[]} fields
 * @param {number} index
 */
export function valueAt(series, fields, index) {
  let sum = 0
  for (const field of fields) {
    const value = series?.[field][index]
    if (typeof value !== 'number') return null
    sum += value
  }
  return sum
}

/**
 * Returns the member's current sum of `fields`. Returns null if it is unknown, which includes the
 * last value of a member that has since restarted or stopped responding.
 * @param {History | null} history
 * @param {Member} member
 * @param {Field[]} fields
 */
export function currentValue(history, member, fields) {
  const series = seriesOf(history, member.name)
  if (!history || !series || member.version === null) return null
  const last = series[fields[0]].length - 1
  const startedAt = ((member.up_since_ms ?? 0) - history.start_ms) / history.interval_ms
  for (let index = last; index > Math.max(last - CURRENT_INTERVALS, startedAt); index--) {
    const value = valueAt(series, fields, index)
    if (value !== null) return value
  }
  return null
}
