// Shows the ring with its legends, coloured by the owners or by the states of the replicas.

/** @import { Ring, Status } from './api.js' */
/** @import { State } from './main.js' */
import { find, html, update } from './dom.js'
import { count, plural } from './format.js'
import { nodeColour } from './nodes.js'
import { drawRing } from './ring-canvas.js'

/** @typedef {{owner: string, partition: number, position: number}} Replica */

/** The states of replicas and their colours, in drawing order. */
const STATES = { reachable: 'ok', 'in transfer': 'warn', unreachable: 'bad' }

/** The inputs of the last drawing. A ring can have 50,000 arcs, so it is drawn only on a change. */
let drawnInputs = ''

/**
 * Returns the letters of the member at `index`: A to Z, then AA, AB and so on.
 * @param {number} index
 * @returns {string}
 */
const lettersOf = index => (index < 0 ? '' : lettersOf(Math.floor(index / 26) - 1) + String.fromCharCode(65 + (index % 26)))

/** @param {Status} status */
const movingReplicas = ({ transfers }) =>
  transfers.flatMap(({ settled, partition, from, to }) => (settled ? [] : [`${partition} ${from}`, `${partition} ${to}`]))

/**
 * @param {Ring} ring
 * @param {Set<string>} unreachable
 * @param {Set<string>} moving
 */
function replicasByState(ring, unreachable, moving) {
  /** @type {Record<string, Replica[]>} */
  const replicas = { reachable: [], 'in transfer': [], unreachable: [] }
  ring.owners.forEach((replicaSet, partition) => replicaSet.forEach((owner, position) => {
    const state = unreachable.has(owner) ? 'unreachable' : moving.has(`${partition} ${owner}`) ? 'in transfer' : 'reachable'
    replicas[state].push({ owner, partition, position })
  }))
  return replicas
}

/**
 * Returns a button for each member, with its letter, its colour and its number of replicas.
 * @param {State} state
 * @param {Ring} ring
 * @param {Status} status
 */
function ownerLegend(state, ring, { members }) {
  /** @type {Map<string, number>} */
  const counts = new Map()
  for (const owner of ring.owners.flat()) counts.set(owner, (counts.get(owner) ?? 0) + 1)
  return members.map(({ name, version }, index) => {
    const replicas = counts.get(name) ?? 0
    const isSelected = name === state.selectedNode
    return html('li', {}, html('button', { 'data-node': name, 'aria-pressed': String(isSelected), title: plural(replicas, 'replica') },
      html('span', { class: `letter ${nodeColour(state, name)}` }, lettersOf(index)),
      ` ${name} `,
      html('span', { class: 'dim' }, `×${count(replicas)}`),
      version === null && html('span', { class: 'bad' }, ' unreachable')))
  })
}

/**
 * Returns the number of replicas in each state. Beside the owners, only problems are listed.
 * @param {State} state
 * @param {Record<string, Replica[]>} replicas
 */
const stateLegend = ({ coloursRingByOwner }, replicas) => Object.entries(STATES)
  .filter(([name]) => replicas[name].length > 0 && !(coloursRingByOwner && name === 'reachable'))
  .map(([name, colour]) => html('li', { 'data-state': name, class: `is-${colour}` }, `${plural(replicas[name].length, 'replica')} ${name}`))

/** Returns the colour and the letter of each owner in the legend, as the style sheet has set them. */
function ownerStyles() {
  return new Map([...find('#ring-owners').querySelectorAll('.letter')].map(letter => {
    const { backgroundColor, color } = getComputedStyle(letter)
    const style = { colour: backgroundColor, letter: { text: letter.textContent, colour: color } }
    return [letter.parentElement?.dataset.node, style]
  }))
}

/**
 * @param {State} state
 * @param {Record<string, Replica[]>} replicas
 */
function arcsOf({ keyLocation, selectedNode }, replicas) {
  const styles = ownerStyles()
  return Object.entries(STATES).flatMap(([name, colour]) => {
    const stateStyle = { colour: getComputedStyle(document.body).getPropertyValue(`--${colour}`), letter: null }
    return replicas[name].map(({ owner, partition, position }) => ({
      partition,
      position,
      ...(name === 'unreachable' ? stateStyle : styles.get(owner) ?? stateStyle),
      isUnreachable: name === 'unreachable',
      isInTransfer: name === 'in transfer',
      isDimmed: keyLocation ? partition !== keyLocation.partition : selectedNode !== null && owner !== selectedNode,
    }))
  })
}

/**
 * Returns the title and the explanation in the centre of the ring.
 * @param {State} state
 * @param {Ring} ring
 */
function caption({ pointedPartition, keyLocation, selectedNode, errors }, { owners, partitions, replicas }) {
  if (pointedPartition !== null) return [`Partition ${pointedPartition}`, owners[pointedPartition]?.join(', ')]
  if (errors.key) return ['Unknown', errors.key]
  if (keyLocation) {
    const nodes = keyLocation.preflist.map(({ node, role }) => (role === 'fallback' ? `${node} (fallback)` : node))
    return [`Partition ${keyLocation.partition}`, `slot ${keyLocation.slot}: ${nodes.join(', ')}`]
  }
  if (selectedNode) return [selectedNode, 'Only its replicas are shown']
  return [plural(partitions, 'partition'), `${plural(replicas, 'replica')} each`]
}

/** @param {State} state */
export function renderRing(state) {
  const { ring, status, selectedNode, keyLocation, coloursRingByOwner } = state
  const width = find('#ring canvas').clientWidth
  if (!ring || !status || width === 0) return
  const [title, explanation] = caption(state, ring)
  update(find('#ring-text'), html('b', {}, title), ' ', html('span', {}, explanation))
  update(find('#ring .note'), `epoch ${ring.epoch}`)

  const members = status.members.map(member => member.name)
  const unreachable = status.members.filter(member => member.version === null).map(member => member.name)
  const moving = movingReplicas(status)
  const theme = getComputedStyle(document.body).getPropertyValue('--page')
  const inputs = JSON.stringify([ring.epoch, members, unreachable, moving, selectedNode, keyLocation, coloursRingByOwner, width, devicePixelRatio, theme])
  if (inputs === drawnInputs) return
  drawnInputs = inputs
  const replicas = replicasByState(ring, new Set(unreachable), new Set(moving))
  update(find('#ring-owners'), coloursRingByOwner && ownerLegend(state, ring, status))
  update(find('#ring-states'), stateLegend(state, replicas))
  drawRing(ring, arcsOf(state, replicas))
}
