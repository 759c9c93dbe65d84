// Formats numbers and times.

const COMPACT = new Intl.NumberFormat('en', { notation: 'compact', maximumSignificantDigits: 3 })
const WHOLE = new Intl.NumberFormat('en', { maximumFractionDigits: 0 })
const CLOCK = new Intl.DateTimeFormat('en-GB', { timeStyle: 'medium' })
const BYTE_UNITS = ['B', 'kB', 'MB', 'GB', 'TB', 'PB']

/** @param {number} value */
const threeDigits = value => String(Number(value.toPrecision(3)))

/** @param {number} value */
export const count = value => (value < 10_000 ? WHOLE : COMPACT).format(value)

/** @param {number} value */
export const rate = value => (value < 10 ? String(Math.round(value * 10) / 10) : count(value))

/** @param {number} value */
export const percent = value => `${rate(value)}%`

/**
 * @param {number} value
 * @param {string} noun
 */
export const plural = (value, noun) => `${count(value)} ${noun}${value === 1 ? '' : 's'}`

/** @param {number} value */
export function bytes(value) {
  const power = Math.min(Math.floor(Math.log10(Math.max(value, 1)) / 3), BYTE_UNITS.length - 1)
  return `${threeDigits(value / 1000 ** power)} ${BYTE_UNITS[power]}`
}

/** @param {number} us */
export function latency(us) {
  if (us >= 1e6) return `${threeDigits(us / 1e6)} s`
  return us >= 1000 ? `${threeDigits(us / 1000)} ms` : `${Math.round(us)} µs`
}

/** @param {number} ms */
export function duration(ms) {
  for (const [unit, size] of Object.entries({ d: 86_400_000, h: 3_600_000, min: 60_000 })) {
    if (ms >= 2 * size) return `${Math.floor(ms / size)} ${unit}`
  }
  return `${Math.max(0, Math.round(ms / 1000))} s`
}

/**
 * Returns HH:MM:SS in the browser's time zone.
 * @param {number} unixMs
 */
export const clock = unixMs => CLOCK.format(unixMs)
