// The dashboard: a read-only view of the HTTP API. This file holds the state, polls the node and
// handles input.
//
// `api` sends the requests, and `history` keeps the samples current. `overview`, `transfers`,
// `charts`, `ring` (with `ring-canvas`), `nodes`, `services`, `keyspaces` and `activity` each render a
// part of the state, with `dom` and `format`.

/** @import { History, KeyLocation, Keyspace, Ring, SlowLog, Status } from './api.js' */
/** @import { ServiceReadings } from './services.js' */
import { renderEvents, renderSlowLog } from './activity.js'
import * as api from './api.js'
import { renderCharts } from './charts.js'
import { choice, find, update } from './dom.js'
import { refreshHistory } from './history.js'
import { renderKeyspaces } from './keyspaces.js'
import { renderNodes } from './nodes.js'
import { renderOverview } from './overview.js'
import { partitionAt } from './ring-canvas.js'
import { renderRing } from './ring.js'
import { refreshServices, renderServices } from './services.js'
import { renderTransfers } from './transfers.js'

/**
 * A document is null until it has been loaded, and while it is unknown.
 * @typedef {object} State
 * @property {Status | null} status
 * @property {number} statusAt When `status` arrived, by the browser's clock.
 * @property {Ring | null} ring
 * @property {History | null} history
 * @property {Keyspace[] | null} keyspaces
 * @property {ServiceReadings | null} services
 * @property {SlowLog | null} slowLog
 * @property {KeyLocation | null} keyLocation
 * @property {Record<string, string | undefined>} errors Why the last request for a document failed.
 * @property {string | null} selectedNode
 * @property {number | null} pointedPartition The partition under the pointer.
 * @property {boolean} coloursRingByOwner Otherwise the colours show the states of the replicas.
 * @property {number} minutes The time range of the charts.
 * @property {string} eventFilter
 */

/** @typedef {'status' | 'history' | 'keyspaces' | 'services' | 'slowLog'} Source */

const RANGE_KEY = 'rkv-minutes'
const RING_COLOURS_KEY = 'rkv-ring-colours'
const byName = new Intl.Collator('en', { numeric: true })

/** @type {State} */
const state = {
  status: null,
  statusAt: 0,
  ring: null,
  history: null,
  keyspaces: null,
  services: null,
  slowLog: null,
  keyLocation: null,
  errors: {},
  selectedNode: null,
  pointedPartition: null,
  coloursRingByOwner: true,
  minutes: 0,
  eventFilter: 'all',
}

const PARTS = [renderOverview, renderTransfers, renderNodes, renderRing, renderCharts, renderServices, renderKeyspaces, renderEvents, renderSlowLog]

/** @param {((state: State) => void)[]} parts */
function render(parts = PARTS) {
  for (const part of parts) part(state)
}

/** @param {boolean} isRequired */
function showLogin(isRequired) {
  find('#login').hidden = !isRequired
  find('#logout').hidden = isRequired || !api.hasToken()
  for (const part of document.querySelectorAll('.private')) part.toggleAttribute('hidden', isRequired)
}

function requireLogin() {
  if (api.hasToken()) update(find('#refused'), 'Wrong token.')
  api.setToken(null)
  showLogin(true)
  find('#login [name=token]').focus()
}

/**
 * Loads one document repeatedly and renders the parts that show it. Each document has its own loop
 * with one request in flight, so that a slow one neither delays the others nor piles up.
 * @param {Source} source
 * @param {number} intervalMs
 * @param {() => Promise<void>} load
 * @param {((state: State) => void)[]} parts
 * @returns {() => Promise<void>} A function that loads the document now.
 */
function poll(source, intervalMs, load, parts) {
  let isLoading = false
  const run = async () => {
    if (isLoading || document.hidden || !find('#login').hidden) return
    isLoading = true
    try {
      await load()
      state.errors[source] = undefined
    } catch (error) {
      if (error instanceof api.Unauthorized) return requireLogin()
      // If the whole node is silent, the page marks everything as old. Otherwise a document that
      // fails twice is dropped, so that it cannot pass for current.
      if (source !== 'status' && state.errors[source] && !state.errors.status) state[source] = null
      state.errors[source] = api.messageOf(error)
    } finally {
      isLoading = false
    }
    render(parts)
  }
  setInterval(run, intervalMs)
  return run
}

async function loadStatus() {
  const status = await api.getStatus()
  status.members.sort((a, b) => byName.compare(a.name, b.name))
  if (state.ring?.epoch !== status.epoch) state.ring = await api.getRing()
  /** @param {Status | null} status */
  const names = status => status?.members.map(member => member.name).join()
  const hasOtherMembers = names(state.status) !== names(status)
  state.status = status
  state.statusAt = Date.now()
  if (!status.members.some(member => member.name === state.selectedNode)) state.selectedNode = null
  // The colours of nodes depend on the list of members.
  if (hasOtherMembers) render()
}

const polls = [
  poll('status', 1000, loadStatus, [renderOverview, renderNodes, renderRing, renderTransfers]),
  poll('history', 2500, async () => void (state.history = await refreshHistory(state.history)),
    [renderOverview, renderNodes, renderCharts, renderEvents]),
  poll('keyspaces', 2500, async () => void (state.keyspaces = (await api.getKeyspaces()).keyspaces), [renderNodes, renderKeyspaces]),
  poll('services', 5000, async () => void (state.services = await refreshServices(state.services)), [renderServices]),
  poll('slowLog', 5000, async () => void (state.slowLog = await api.getSlowLog()), [renderSlowLog]),
]
const loadAll = () => polls.forEach(run => run())

/** @param {string} selector */
const input = selector => /** @type {HTMLInputElement} */ (find(selector))

find('#login form').addEventListener('submit', event => {
  event.preventDefault()
  const field = input('#login [name=token]')
  api.setToken(field.value.trim())
  field.value = ''
  update(find('#refused'))
  showLogin(false)
  loadAll()
})

find('#logout').addEventListener('click', () => {
  api.setToken(null)
  location.reload()
})

/** @param {Event} event */
function toggleNode({ target }) {
  const node = target instanceof Element && target.closest('[data-node]')?.getAttribute('data-node')
  if (!node) return
  state.selectedNode = state.selectedNode === node ? null : node
  state.keyLocation = null
  render()
}

find('#nodes').addEventListener('click', toggleNode)
find('#ring-owners').addEventListener('click', toggleNode)

/** @param {PointerEvent} event */
function pointAtRing(event) {
  const partition = state.ring && partitionAt(state.ring, event)
  if (partition === state.pointedPartition) return
  state.pointedPartition = partition
  renderRing(state)
}

find('#ring').addEventListener('pointermove', pointAtRing)
find('#ring').addEventListener('pointerdown', pointAtRing)
find('#ring').addEventListener('pointerleave', pointAtRing)

find('#ring form').addEventListener('submit', async event => {
  event.preventDefault()
  state.pointedPartition = null
  try {
    state.keyLocation = await api.locateKey(input('#ring input').value)
    state.errors.key = undefined
  } catch (error) {
    state.errors.key = api.messageOf(error)
  }
  renderRing(state)
})

find('#ring form').addEventListener('input', () => {
  state.keyLocation = null
  state.errors.key = undefined
  renderRing(state)
})

choice(find('#ranges'), localStorage.getItem(RANGE_KEY) ?? '15', minutes => {
  localStorage.setItem(RANGE_KEY, minutes)
  state.minutes = Number(minutes)
  renderCharts(state)
})

choice(find('#ring .choice'), localStorage.getItem(RING_COLOURS_KEY) ?? 'owner', colours => {
  localStorage.setItem(RING_COLOURS_KEY, colours)
  state.coloursRingByOwner = colours === 'owner'
  renderRing(state)
})

choice(find('#events .choice'), state.eventFilter, filter => {
  state.eventFilter = filter
  renderEvents(state)
})

addEventListener('resize', () => render([renderRing, renderCharts]))
matchMedia('(prefers-color-scheme: dark)').addEventListener('change', () => renderRing(state))
document.addEventListener('visibilitychange', loadAll)
showLogin(false)
loadAll()
