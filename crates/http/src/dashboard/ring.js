// Draws the ring: one circle per replica position, and one arc per partition.

/** @import { KeyLocation, Ring, Status } from './api.js' */
/** @import { State } from './main.js' */
import { find, html, update } from './dom.js'
import { count, plural } from './format.js'

/** @typedef {{owner: string, partition: number, position: number}} Replica */

/** The states of replicas and their colours, in drawing order. */
const STATES = { reachable: 'ok', 'in transfer': 'warn', unreachable: 'bad' }
/** With more members, the table beside the ring leaves room for a large one. */
const MAX_MEMBERS_OF_SMALL_RING = 6

const canvas = /** @type {HTMLCanvasElement} */ (find('#ring canvas'))
/** The inputs of the last drawing. A ring can have 50,000 arcs, so it is drawn only on a change. */
let drawnInputs = ''

/**
 * @param {Ring} ring
 * @param {Set<string>} unreachable
 * @param {Set<string>} moving
 */
function replicasByState(ring, unreachable, moving) {
  /** @type {Record<string, Replica[]>} */
  const replicas = { reachable: [], 'in transfer': [], unreachable: [] }
  ring.owners.forEach((row, partition) => row.forEach((owner, position) => {
    const state = unreachable.has(owner) ? 'unreachable' : moving.has(`${partition} ${owner}`) ? 'in transfer' : 'reachable'
    replicas[state].push({ owner, partition, position })
  }))
  return replicas
}

/**
 * @param {Ring} ring
 * @param {Record<string, Replica[]>} replicas
 * @param {(replica: Replica) => boolean} isHighlighted
 */
function draw(ring, replicas, isHighlighted) {
  const pen = canvas.getContext('2d')
  if (!pen) return
  const size = canvas.width
  const width = Math.min(size / 13, size / 3 / ring.replicas)
  const angle = (2 * Math.PI) / ring.partitions
  const gap = ring.partitions <= 256 ? Math.min(angle * 0.12, 0.02) : 0
  pen.lineWidth = width * 0.8
  for (const [state, colour] of Object.entries(STATES)) {
    pen.strokeStyle = getComputedStyle(canvas).getPropertyValue(`--${colour}`)
    // A large ring must not hide an unhealthy replica.
    const minPixels = colour === 'ok' ? 0.5 : 2
    for (const replica of replicas[state]) {
      const radius = size / 2 - width * (replica.position + 0.5)
      const from = replica.partition * angle - Math.PI / 2 + gap
      pen.globalAlpha = isHighlighted(replica) ? 0.9 : 0.15
      pen.beginPath()
      pen.arc(size / 2, size / 2, radius, from, from + Math.max(angle - 2 * gap, minPixels / radius))
      pen.stroke()
    }
  }
}

/** @param {KeyLocation} location */
function describe({ partition, slot, preflist }) {
  const owners = preflist.map(({ node, role }) => (role === 'fallback' ? `${node} (fallback)` : node))
  return `Partition ${partition}, slot ${slot}: ${owners.join(', ')}`
}

/** @param {Status} status */
const movingReplicas = ({ transfers }) =>
  transfers.flatMap(({ settled, partition, from, to }) => (settled ? [] : [`${partition} ${from}`, `${partition} ${to}`]))

/** @param {State} state */
export function renderRing({ ring, status, selectedNode, keyLocation, errors }) {
  if (!ring || !status) return
  find('#ring').classList.toggle('large', status.members.length > MAX_MEMBERS_OF_SMALL_RING)
  const unreachable = status.members.filter(member => member.version === null).map(member => member.name)
  const moving = movingReplicas(status)
  const size = Math.round(canvas.clientWidth * devicePixelRatio)
  const theme = getComputedStyle(canvas).getPropertyValue('--page')
  const inputs = JSON.stringify([ring.epoch, unreachable, moving, size, selectedNode, keyLocation, errors.key, theme])
  if (inputs === drawnInputs || size === 0) return
  drawnInputs = inputs
  canvas.width = canvas.height = size
  const replicas = replicasByState(ring, new Set(unreachable), new Set(moving))
  draw(ring, replicas, ({ owner, partition }) =>
    keyLocation ? partition === keyLocation.partition : selectedNode === null || owner === selectedNode)
  const subject = keyLocation ? describe(keyLocation)
    : selectedNode ? `The replicas on ${selectedNode}` : `${plural(ring.partitions, 'partition')} × ${plural(ring.replicas, 'replica')}`
  update(find('#ring .note'), `epoch ${ring.epoch}`)
  update(find('#ring-text'), errors.key ?? subject, Object.entries(STATES).map(([state, colour]) =>
    replicas[state].length > 0 && html('span', { class: `dot is-${colour}` }, `${count(replicas[state].length)} ${state}`)))
}
