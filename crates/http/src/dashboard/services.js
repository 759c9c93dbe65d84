// Shows a row for each user-defined service. Rates are the differences between two readings.

/** @import { ServiceActivity, Services } from './api.js' */
/** @import { State } from './main.js' */
import { getServices } from './api.js'
import { find, html, tableHead, unknown, update } from './dom.js'
import { count, latency, plural, rate } from './format.js'

/**
 * @typedef {Services & {atMs: number}} Reading
 * @typedef {{now: Reading, before: Reading | null}} ServiceReadings
 */

const TITLES = ['Commands/s', 'Failed/s', 'Mean time', 'Queued', 'Executors', 'Activations', 'Scheduled', 'Dead letters', 'Futures']
/** Readings that are further apart, as in a tab that was hidden, yield no current rate. */
const MAX_READING_GAP_MS = 15_000

/** @param {ServiceActivity} service */
const failures = service => service.rejected + service.busy + service.panicked

/** @param {ServiceActivity} service */
const commands = service => service.ok + failures(service)

/**
 * @param {ServiceReadings | null} readings
 * @returns {Promise<ServiceReadings>}
 */
export async function refreshServices(readings) {
  const atMs = performance.now()
  const before = readings && atMs - readings.now.atMs <= MAX_READING_GAP_MS ? readings.now : null
  return { now: { ...await getServices(), atMs }, before }
}

/**
 * Returns the row of the service `name`, summed over `nodes`.
 * @param {ServiceReadings} readings
 * @param {string[]} nodes
 * @param {string} name
 */
function row({ now, before }, nodes, name) {
  const reports = nodes.flatMap(node => {
    const [current, earlier] = [now, before].map(reading => reading?.nodes[node]?.find(service => service.name === name))
    return current ? [{ current, earlier }] : []
  })
  /** @param {Exclude<keyof ServiceActivity, 'name'>} field */
  const total = field => reports.reduce((sum, { current }) => sum + current[field], 0)
  /**
   * Omits a counter that a restart has reset.
   * @param {(service: ServiceActivity) => number} counter
   */
  const increase = counter =>
    reports.reduce((sum, { current, earlier }) => sum + Math.max(0, counter(current) - counter(earlier ?? current)), 0)
  const rates = [commands, failures].map(counter =>
    before ? rate(1000 * increase(counter) / (now.atMs - before.atMs)) : unknown('Waiting for a second reading'))
  const mean = increase(commands) > 0 ? latency(increase(service => service.duration_us) / increase(commands)) : '–'
  const totals = [total('queued'), total('executors'), total('activations'), total('scheduled'), total('dead_letters'), total('futures')]
  return html('tr', { 'data-service': name },
    html('td', {}, html('b', {}, name), ' ',
      now.paused.includes(name) && html('span', { class: 'badge is-warn' }, 'paused'), ' ',
      total('panicked') > 0 && html('span', { class: 'badge is-warn' }, plural(total('panicked'), 'panic'))),
    [...rates, mean, ...totals.map(count)].map((value, index) => html('td', { class: 'number', 'data-label': TITLES[index] }, value)))
}

/**
 * The style sheet hides the section while its table is empty.
 * @param {State} state
 */
export function renderServices({ services, errors, selectedNode }) {
  if (!services) {
    update(find('#services .note'), errors.services && `Unknown: ${errors.services}`)
    document.querySelector('#services tbody')?.remove()
    return
  }
  /** @param {string} node */
  const isShown = node => selectedNode === null || node === selectedNode
  const nodes = Object.keys(services.now.nodes).filter(isShown)
  const names = [...new Set(nodes.flatMap(node => services.now.nodes[node].map(service => service.name)))].sort()
  const missing = services.now.missing.filter(isShown)
  update(find('#services .note'), missing.length > 0
    ? html('span', { class: 'warn' }, `Unknown for ${missing.join(', ')}`)
    : `Totals of ${selectedNode ?? 'all nodes'}`)
  const hasServices = Object.values(services.now.nodes).flat().length > 0
  update(find('#services table'),
    hasServices && [tableHead(['Name', ...TITLES], 1), html('tbody', {}, names.map(name => row(services, nodes, name)))])
}
