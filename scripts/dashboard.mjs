// The browser test that scripts/dashboard runs: node dashboard.mjs CHROMIUM REL_DIR OUT_DIR
import assert from 'node:assert/strict'
import { execFileSync } from 'node:child_process'
import { chromium } from 'playwright-core'

const [executablePath, rel, out] = process.argv.slice(2)
const SOON = 2000
const SCREENS = [
  { name: 'wide', viewport: { width: 1600, height: 1000 }, colorScheme: 'light' },
  { name: 'phone', viewport: { width: 390, height: 844 }, colorScheme: 'dark' },
]

const args = ['--disable-background-networking', '--disable-component-update', '--disable-sync', '--no-first-run']
const browser = await chromium.launch({ executablePath, args })
const mistakes = []
const pages = []
for (const { name, ...screen } of SCREENS) {
  const page = await (await browser.newContext(screen)).newPage()
  page.on('pageerror', error => mistakes.push(`${name}: ${error.stack}`))
  page.on('console', message => message.type() === 'error' && mistakes.push(`${name}: ${message.text()}`))
  await page.goto('http://127.0.0.1:8198/')
  await page.waitForSelector('#members .ok')
  pages.push([name, page])
}

const operate = (script, node) => execFileSync(`${rel}/${script}`, [node], { stdio: 'inherit' })
const unreachable = number => document.querySelectorAll('#members .bad').length === number

// Waits until every page shows `number` unreachable members.
async function shows(number, what) {
  const begun = Date.now()
  await Promise.all(pages.map(([, page]) => page.waitForFunction(unreachable, number, { timeout: SOON })))
  console.log(`${what}: shown after ${Date.now() - begun} ms`)
}

async function picture(when) {
  for (const [name, page] of pages) {
    const overhang = await page.evaluate(() => document.documentElement.scrollWidth - innerWidth)
    assert.equal(overhang, 0, `${name}: the page is wider than the screen`)
    await page.screenshot({ path: `${out}/dashboard-${name}-${when}.png`, fullPage: true })
  }
}

try {
  await shows(0, 'three members')
  await picture('whole')
  operate('kill', '3')
  await shows(1, 'node3 killed')
  await picture('killed')
} finally {
  operate('start', '3')
}
await shows(0, 'node3 back')

// Select the first member with the keyboard. A refresh must preserve the focus and the selection.
const [, page] = pages[0]
await page.focus('#members button')
await page.keyboard.press('Enter')
await page.waitForTimeout(SOON)
assert.equal(await page.evaluate(() => document.activeElement.getAttribute('aria-pressed')), 'true')
await picture('back')
await browser.close()
assert.deepEqual(mistakes, [])
console.log(`screenshots are in ${out}`)
