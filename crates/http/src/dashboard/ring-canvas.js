// Draws the ring: one circle per replica position, and one arc per partition.
//
// Shapes repeat what the colours show. An arc has its owner's letter if that fits, an unreachable
// replica is a thin line, and a partition in transfer has a dot outside the ring.

/** @import { Ring } from './api.js' */
import { find } from './dom.js'

/**
 * The appearance of one replica.
 * @typedef {object} Arc
 * @property {number} partition
 * @property {number} position
 * @property {string} colour
 * @property {{text: string, colour: string} | null} letter
 * @property {boolean} isUnreachable
 * @property {boolean} isInTransfer
 * @property {boolean} isDimmed
 */

/** The space around the ring for the dots, in CSS pixels like all lengths here. */
const MARGIN = 8
const DOT_RADIUS = 2.5
/** The part of the ring's radius that the circles fill. */
const BAND_SHARE = 0.42
const MAX_CIRCLE_WIDTH = 24
const MAX_FONT_SIZE = 10
/** If the arcs need a smaller font, they have no letters. */
const MIN_FONT_SIZE = 7.5
/** A large ring must not hide an unhealthy replica. */
const MIN_UNHEALTHY_LENGTH = 2
const MAX_PARTITIONS_WITH_GAPS = 256

const canvas = /** @type {HTMLCanvasElement} */ (find('#ring canvas'))

/** @param {Ring} ring */
function geometryOf({ replicas, partitions }) {
  const outerRadius = canvas.clientWidth / 2 - MARGIN
  const circleWidth = Math.min(MAX_CIRCLE_WIDTH, (outerRadius * BAND_SHARE) / replicas)
  const angle = (2 * Math.PI) / partitions
  const gap = partitions <= MAX_PARTITIONS_WITH_GAPS ? Math.min(angle * 0.05, 0.01) : 0
  const innerLength = (outerRadius - circleWidth * (replicas - 0.5)) * (angle - 2 * gap)
  const fontSize = Math.min(MAX_FONT_SIZE, innerLength * 1.1, circleWidth * 0.8)
  return { outerRadius, circleWidth, angle, gap, fontSize }
}

/**
 * Returns the partition under the pointer, or null if the pointer is not on the ring.
 * @param {Ring} ring
 * @param {PointerEvent} event
 */
export function partitionAt(ring, { clientX, clientY }) {
  const { outerRadius, circleWidth, angle } = geometryOf(ring)
  const { left, top, width } = canvas.getBoundingClientRect()
  const x = clientX - left - width / 2
  const y = clientY - top - width / 2
  const depth = outerRadius - Math.hypot(x, y)
  if (depth < 0 || depth > circleWidth * ring.replicas) return null
  return Math.floor((Math.atan2(x, -y) + 2 * Math.PI) / angle) % ring.partitions
}

/**
 * Draws `arcs` in their order, clockwise from the top, with position 0 outside.
 * @param {Ring} ring
 * @param {Arc[]} arcs
 */
export function drawRing(ring, arcs) {
  const size = canvas.clientWidth
  canvas.width = canvas.height = Math.round(size * devicePixelRatio)
  const pen = canvas.getContext('2d')
  if (!pen) return
  pen.scale(devicePixelRatio, devicePixelRatio)
  pen.translate(size / 2, size / 2)
  const { outerRadius, circleWidth, angle, gap, fontSize } = geometryOf(ring)
  pen.font = `600 ${fontSize}px system-ui, sans-serif`
  pen.textAlign = 'center'
  pen.textBaseline = 'middle'
  const dotColour = getComputedStyle(canvas).getPropertyValue('--warn')
  const background = getComputedStyle(canvas).getPropertyValue('--card')
  for (const { partition, position, colour, letter, isUnreachable, isInTransfer, isDimmed } of arcs) {
    const radius = outerRadius - circleWidth * (position + 0.5)
    const start = partition * angle - Math.PI / 2
    const middle = start + angle / 2
    const minLength = isUnreachable || isInTransfer ? MIN_UNHEALTHY_LENGTH : 0.5
    pen.globalAlpha = isDimmed ? 0.12 : 1
    pen.lineWidth = circleWidth * 0.9
    pen.beginPath()
    pen.arc(0, 0, radius, start + gap, start + gap + Math.max(angle - 2 * gap, minLength / radius))
    if (isUnreachable) {
      // In a large ring, the line overlaps other arcs and would be lost among their colours.
      pen.strokeStyle = background
      pen.stroke()
      pen.lineWidth = circleWidth * 0.2
    }
    pen.strokeStyle = colour
    pen.stroke()
    if (letter && fontSize >= MIN_FONT_SIZE && !isDimmed) {
      pen.fillStyle = letter.colour
      pen.fillText(letter.text, radius * Math.cos(middle), radius * Math.sin(middle) + 0.5, fontSize)
    }
    if (isInTransfer) {
      const dotDistance = outerRadius + MARGIN / 2
      pen.fillStyle = dotColour
      pen.beginPath()
      pen.arc(dotDistance * Math.cos(middle), dotDistance * Math.sin(middle), DOT_RADIUS, 0, 2 * Math.PI)
      pen.fill()
    }
  }
}
