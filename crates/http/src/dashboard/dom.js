// Builds and updates elements. Strings always become text nodes, so data cannot inject markup.

/** @typedef {Node | string | false | null | undefined} Child */
/** @typedef {Record<string, string | number | false | null | undefined>} Attributes */

/**
 * Returns the first element that matches `selector`, which must exist.
 * @param {string} selector
 */
export function find(selector) {
  const element = document.querySelector(selector)
  if (!(element instanceof HTMLElement)) throw new Error(`the page has no ${selector}`)
  return element
}

/** @param {(Child | Child[])[]} children */
function toNodes(children) {
  return children.flat().flatMap(child => (!child ? [] : typeof child === 'string' ? [new Text(child)] : [child]))
}

/**
 * @param {Element} element
 * @param {Attributes} attributes
 * @param {(Child | Child[])[]} children
 */
function fill(element, attributes, children) {
  for (const [name, value] of Object.entries(attributes)) {
    if (value || value === 0) element.setAttribute(name, String(value))
  }
  element.append(...toNodes(children))
  return element
}

/**
 * Creates an HTML element.
 * @param {string} tag
 * @param {Attributes} attributes
 * @param {(Child | Child[])[]} children
 */
export const html = (tag, attributes, ...children) => fill(document.createElement(tag), attributes, children)

/**
 * Creates an SVG element.
 * @param {string} tag
 * @param {Attributes} attributes
 * @param {(Child | Child[])[]} children
 */
export const svg = (tag, attributes, ...children) =>
  fill(document.createElementNS('http://www.w3.org/2000/svg', tag), attributes, children)

/**
 * Makes `children` the content of `parent`. Changing only the differences preserves focus, text
 * selections, scroll positions and open details.
 * @param {Element} parent
 * @param {(Child | Child[])[]} children
 */
export function update(parent, ...children) {
  const wanted = toNodes(children)
  while (parent.childNodes.length > wanted.length) parent.lastChild?.remove()
  wanted.forEach((next, index) => {
    const current = parent.childNodes[index]
    if (!current) parent.append(next)
    else if (current.nodeName !== next.nodeName) current.replaceWith(next)
    else if (current instanceof Element && next instanceof Element) updateElement(current, next)
    else if (current.nodeValue !== next.nodeValue) current.nodeValue = next.nodeValue
  })
}

/**
 * @param {Element} current
 * @param {Element} next
 */
function updateElement(current, next) {
  for (const name of current.getAttributeNames()) {
    if (!next.hasAttribute(name) && name !== 'open') current.removeAttribute(name)
  }
  for (const { name, value } of next.attributes) {
    if (current.getAttribute(name) !== value) current.setAttribute(name, value)
  }
  update(current, [...next.childNodes])
}

/**
 * Returns the placeholder for an unknown value.
 * @param {string} [reason]
 */
export const unknown = reason => html('span', { class: 'unknown', title: reason }, 'unknown')

/**
 * Formats a value that may be unknown.
 * @param {number | null | undefined} value
 * @param {(value: number) => string} format
 */
export const known = (value, format) => (typeof value === 'number' ? format(value) : unknown())

/**
 * Returns a table head. The columns from `firstNumber` on are aligned right.
 * @param {string[]} titles
 * @param {number} firstNumber
 */
export function tableHead(titles, firstNumber) {
  const cells = titles.map((title, index) => html('th', { scope: 'col', class: index >= firstNumber && 'number' }, title))
  return html('thead', {}, html('tr', {}, cells))
}

/**
 * Makes a group of buttons a single choice, and calls `onChoice` with the value of the chosen one,
 * starting with `initial`, or the first button if none has that value.
 * @param {Element} group
 * @param {string} initial
 * @param {(value: string) => void} onChoice
 */
export function choice(group, initial, onChoice) {
  const buttons = [...group.querySelectorAll('button')]
  /** @param {HTMLButtonElement} chosen */
  const choose = chosen => {
    for (const button of buttons) button.setAttribute('aria-pressed', String(button === chosen))
    onChoice(chosen.value)
  }
  for (const button of buttons) button.addEventListener('click', () => choose(button))
  choose(buttons.find(button => button.value === initial) ?? buttons[0])
}
