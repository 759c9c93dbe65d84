// Draws the time series. All charts share one time range and one cursor.
//
// An unknown value is a gap in its line. A cluster total that lacks some nodes is dashed.

/** @import { Field, History } from './api.js' */
/** @import { State } from './main.js' */
import { eventStyle } from './activity.js'
import { html, svg, unknown, update } from './dom.js'
import { bytes, clock, count, latency, percent, rate } from './format.js'
import { seriesOf, valueAt } from './history.js'
import { nodeColour } from './nodes.js'

/**
 * @typedef {object} Chart
 * @property {string} title
 * @property {(value: number) => string} format
 * @property {number} minTop The lowest upper end of the value axis.
 * @property {Field[]} [perNode] Draws the sum of these fields for each node.
 * @property {[string, Field, string][]} [totals] Draws these fields for the cluster: name, field, colour.
 * @property {boolean} [isLatency] Whether the total is the maximum, and is absent without requests.
 */

/**
 * @typedef {object} Line
 * @property {string} name
 * @property {string} colour
 * @property {(number | null)[]} values One value per interval of the time range.
 */

/**
 * The visible part of the history.
 * @typedef {object} Range
 * @property {History} history
 * @property {number[]} indexes The index in the history of each interval.
 * @property {number[]} times
 * @property {string[]} nodes The nodes that totals cover.
 * @property {{reporting: number, expected: number}[]} coverage Of the totals, per interval.
 */

/** @type {Record<string, Chart>} */
const CHARTS = {
  requests: {
    title: 'Requests per second', format: rate, minTop: 10,
    totals: [['reads', 'reads_per_s', 'n0'], ['writes', 'writes_per_s', 'n1']],
  },
  latency: {
    title: 'Highest p99 latency', format: latency, minTop: 1000, isLatency: true,
    totals: [['reads', 'read_p99_us', 'n0'], ['writes', 'write_p99_us', 'n1']],
  },
  failures: { title: 'Failures per second', format: rate, minTop: 1, totals: [['failed', 'failed_per_s', 'is-bad']] },
  load: { title: 'Requests per node', format: rate, minTop: 10, perNode: ['reads_per_s', 'writes_per_s'] },
  cpu: { title: 'CPU, in % of a core', format: percent, minTop: 10, perNode: ['cpu_percent'] },
  memory: { title: 'Resident memory', format: bytes, minTop: 1e6, perNode: ['memory_bytes'] },
  connections: { title: 'Redis connections', format: count, minTop: 4, perNode: ['connections'] },
  data: { title: 'Data size', format: bytes, minTop: 1000, perNode: ['data_bytes'] },
}
const MARGIN = { left: 50, right: 15, top: 8, bottom: 22 }
/** A legend of nodes lists only those with the highest values. */
const MAX_LEGEND_NODES = 3
const MIN_TICK_DISTANCE = 48
const TICK_MINUTES = [1, 2, 5, 10, 15, 30]
/** The events that are marked on the time axis. Later ones cover earlier ones. */
const MARKED_EVENTS = ['election', 'alarm', 'node_down']

/** @type {{section: HTMLElement, plot: Element, chart: Chart, lines: Line[]}[]} */
const panels = [...document.querySelectorAll('section')].flatMap(section => {
  const chart = CHARTS[section.dataset.chart ?? '']
  if (!chart) return []
  const plot = svg('svg', { tabindex: 0, role: 'img', 'aria-label': `${chart.title}; the arrow keys select a time` },
    svg('g', {}), svg('path', { class: 'cursor' }))
  section.append(html('div', { class: 'heading' }, html('h2', {}, chart.title)), html('p', { class: 'legend' }), plot)
  return [{ section, plot, chart, lines: [] }]
})

/** @type {Range | null} */
let range = null
/** @type {string | null} */
let selectedNode = null
/** @type {number | null} The position of the cursor, from 0 to 1. */
let cursor = null

/**
 * @param {State} state
 * @param {History} history
 * @returns {Range}
 */
function rangeOf(state, history) {
  const last = (history.end_ms - history.start_ms) / history.interval_ms
  const length = (state.minutes * 60_000) / history.interval_ms + 1
  const indexes = Array.from({ length }, (_, offset) => last - length + 1 + offset)
  const times = indexes.map(index => history.start_ms + index * history.interval_ms)
  const members = state.status?.members.map(member => member.name) ?? []
  const nodes = state.selectedNode ? [state.selectedNode] : [...new Set([...members, ...Object.keys(history.nodes)])]
  const coverage = indexes.map((index, offset) => {
    const total = { reporting: 0, expected: 0 }
    for (const node of nodes) {
      const series = seriesOf(history, node)
      const hasValue = valueAt(series, ['reads_per_s'], index) !== null
      // A member's first sample has no rates, and before it the member may not have existed.
      const isExpected = members.includes(node) && (!series || series.since_ms < times[offset])
      total.reporting += Number(hasValue)
      total.expected += Number(hasValue || isExpected)
    }
    return total
  })
  return { history, indexes, times, nodes, coverage }
}

/**
 * @param {State} state
 * @param {Range} range
 * @param {Chart} chart
 * @returns {Line[]}
 */
function linesOf(state, { history, indexes, nodes }, { perNode, totals = [], isLatency }) {
  if (perNode) {
    const members = state.status?.members.map(member => member.name) ?? []
    return [...new Set([...members, ...Object.keys(history.nodes)])].map(name => ({
      name,
      colour: nodeColour(state, name),
      values: indexes.map(index => valueAt(seriesOf(history, name), perNode, index)),
    }))
  }
  return totals.map(([name, field, colour]) => {
    const values = indexes.map(index => {
      const all = nodes.flatMap(node => valueAt(seriesOf(history, node), [field], index) ?? [])
      if (all.length === 0) return null
      return isLatency ? Math.max(...all) : all.reduce((sum, value) => sum + value)
    })
    return { name, colour, values }
  })
}

/**
 * Returns the lowest round number, with a round half, that is at least `value`.
 * @param {number} value
 */
function roundUp(value) {
  const power = 10 ** Math.floor(Math.log10(value))
  return power * ([1, 2, 3, 4, 6, 8].find(factor => factor * power >= value) ?? 10)
}

/**
 * Returns the position of a fraction of the time range.
 * @param {Element} plot
 * @param {number} fraction
 */
const xOf = (plot, fraction) => MARGIN.left + fraction * (plot.clientWidth - MARGIN.left - MARGIN.right)

/**
 * Returns the paths of a line: the complete segments and the partial ones.
 * @param {(string | null)[]} points
 * @param {(offset: number) => boolean} isPartial
 */
function pathsOf(points, isPartial) {
  const paths = ['', '']
  let previousStyle = -1
  points.forEach((point, offset) => {
    const before = points[offset - 1]
    const style = point && before ? Number(isPartial(offset) || isPartial(offset - 1)) : -1
    if (style >= 0) paths[style] += `${style === previousStyle ? '' : `M${before}`}L${point}`
    // A value between two gaps is a dot.
    else if (point && !points[offset + 1]) paths[0] += `M${point}m-.8 0a.8 .8 0 1 0 0-.01`
    previousStyle = style
  })
  return paths
}

/**
 * @param {typeof panels[0]} panel
 * @param {Range} range
 */
function drawPlot({ plot, chart, lines }, { history, times, coverage }) {
  const [start, end] = [times[0], history.end_ms]
  const [left, right, bottom] = [xOf(plot, 0), xOf(plot, 1), plot.clientHeight - MARGIN.bottom]
  const top = roundUp(Math.max(chart.minTop, ...lines.map(line => Math.max(...line.values.map(Number)))))
  /** @param {number} ms */
  const x = ms => Math.round(10 * (left + ((ms - start) / (end - start)) * (right - left))) / 10
  /** @param {number} value */
  const y = value => Math.round(10 * (bottom - (value / top) * (bottom - MARGIN.top))) / 10

  const parts = [0, top / 2, top].flatMap(value => [
    svg('path', { class: value ? 'grid' : 'axis', d: `M${left} ${y(value)}H${right}` }),
    svg('text', { x: left - 6, y: y(value) + 3.5, 'text-anchor': 'end' }, value ? chart.format(value) : '0'),
  ])
  const tickMs = 60_000 * (TICK_MINUTES.find(minutes => x(start + minutes * 60_000) - left >= MIN_TICK_DISTANCE) ?? 60)
  for (let ms = Math.ceil(start / tickMs) * tickMs; ms <= end; ms += tickMs) {
    parts.push(svg('path', { class: 'grid', d: `M${x(ms)} ${MARGIN.top}V${bottom}` }))
    parts.push(svg('text', { class: 'time', x: x(ms), y: bottom + 17, 'text-anchor': 'middle' }, clock(ms).slice(0, 5)))
  }
  for (const kind of MARKED_EVENTS) {
    const events = history.events.filter(event => event.kind === kind && event.at_ms >= start && event.at_ms <= end)
    const d = events.map(event => `M${x(event.at_ms)} ${bottom + 1}v5`).join('')
    parts.push(svg('path', { class: `marker ${eventStyle(kind).colour}`, d }))
  }
  for (const { name, colour, values } of lines) {
    const points = values.map((value, offset) => (value === null ? null : `${x(times[offset])} ${y(value)}`))
    const [complete, partial] = pathsOf(points, offset => !chart.perNode && coverage[offset].reporting < coverage[offset].expected)
    const muted = chart.perNode && selectedNode && selectedNode !== name ? 'muted' : ''
    parts.push(svg('path', { class: `line ${colour} ${muted}`, 'data-line': name, d: complete }))
    if (partial) parts.push(svg('path', { class: `line partial ${colour}`, d: partial }))
  }
  update(plot.children[0], parts)
}

/** Shows the values at the cursor, or else the newest. */
function drawReadings() {
  if (!range) return
  const last = range.times.length - 1
  const offset = Math.round((cursor ?? 1) * last)
  const { reporting, expected } = range.coverage[offset]
  const time = cursor === null ? '' : clock(range.times[offset])
  // Read the layout before changing it.
  const cursors = panels.map(({ plot }) => `M${xOf(plot, offset / last)} ${MARGIN.top}V${plot.clientHeight - MARGIN.bottom}`)
  panels.forEach(({ section, plot, chart, lines }, index) => {
    let listed = lines
    if (chart.perNode && selectedNode) listed = lines.filter(line => line.name === selectedNode)
    else if (chart.perNode && lines.length > MAX_LEGEND_NODES) {
      listed = [...lines].sort((a, b) => (b.values[offset] ?? -1) - (a.values[offset] ?? -1)).slice(0, MAX_LEGEND_NODES)
    }
    const scope = selectedNode ?? (chart.perNode ? listed.length < lines.length && `top ${listed.length} of ${lines.length}`
      : reporting < expected && `${reporting} of ${expected} nodes`)
    const note = html('p', { class: 'note' }, [scope, time].filter(Boolean).join(' · '))
    update(section.children[0], html('h2', {}, chart.title), note)
    update(section.children[1], listed.map(({ name, colour, values }) => {
      const value = values[offset]
      const reading = value !== null ? chart.format(value) : chart.isLatency && reporting ? 'none' : unknown()
      return html('span', { class: `dot ${colour}` }, `${name} `, html('b', {}, reading))
    }))
    plot.children[1].setAttribute('d', cursor === null ? '' : cursors[index])
  })
}

/** @param {State} state */
export function renderCharts(state) {
  if (!state.history) {
    range = null
    for (const { section, plot } of panels) {
      update(section.children[1], state.errors.history && `The history is unknown: ${state.errors.history}`)
      update(plot.children[0])
    }
    return
  }
  range = rangeOf(state, state.history)
  selectedNode = state.selectedNode
  for (const panel of panels) {
    panel.lines = linesOf(state, range, panel.chart)
    if (panel.plot.clientWidth > MARGIN.left + MARGIN.right) drawPlot(panel, range)
  }
  drawReadings()
}

/** @param {number | null} position */
function moveCursor(position) {
  cursor = position === null ? null : Math.min(1, Math.max(0, position))
  drawReadings()
}

for (const { section, plot } of panels) {
  /** @param {PointerEvent} event */
  const follow = event => {
    const x = event.clientX - plot.getBoundingClientRect().left
    moveCursor((x - xOf(plot, 0)) / (xOf(plot, 1) - xOf(plot, 0)))
  }
  section.addEventListener('pointermove', follow)
  section.addEventListener('pointerdown', follow)
  section.addEventListener('pointercancel', () => moveCursor(null))
  // A finger leaves the screen before its user reads the values.
  section.addEventListener('pointerleave', event => event.pointerType === 'touch' || moveCursor(null))
  section.addEventListener('focusout', () => moveCursor(null))
  section.addEventListener('keydown', event => {
    const step = { ArrowLeft: -1 / 60, ArrowRight: 1 / 60 }[event.key]
    if (!step && event.key !== 'Escape') return
    event.preventDefault()
    moveCursor(step ? (cursor ?? 1) + step : null)
  })
}
