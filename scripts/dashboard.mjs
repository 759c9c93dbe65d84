// The browser test that scripts/dashboard runs: node dashboard.mjs CHROMIUM SOURCE_DIR DATA_DIR OUT_DIR
import assert from 'node:assert/strict'
import { randomBytes } from 'node:crypto'
import { setTimeout as sleep } from 'node:timers/promises'
import { chromium } from 'playwright-core'
import { TOKEN, addNode, commitPlan, startCluster, startLoad } from './dashboard-cluster.mjs'

const [executablePath, source, directory, out] = process.argv.slice(2)
const { RKV_OLD_BIN, FROM_SOURCE, IDLE, STEPS, WARM_UP_S = '20' } = process.env
const SCREENS = [{ width: 390, height: 844 }, { width: 1600, height: 1000 }]
const MARKUP = '<img src=x onerror=alert(1)>'

const nodes = await startCluster(directory)
const [first, second] = nodes
const stopLoad = startLoad(IDLE ? [] : nodes)
const args = ['--disable-background-networking', '--disable-component-update', '--disable-sync', '--no-first-run']
const browser = await chromium.launch({ executablePath, args })
const page = await browser.newPage({ viewport: SCREENS[1] })
page.setDefaultTimeout(60_000)

/** @type {string[]} */
const errors = []
page.on('pageerror', error => errors.push(String(error.stack)))
page.on('console', message => {
  if (message.type() === 'error' && !message.text().includes('401')) errors.push(message.text())
})
page.on('request', request => request.url().startsWith(first.url) || errors.push(`requested ${request.url()}`))
if (FROM_SOURCE) {
  await page.route('**/dashboard/*', route => route.fulfill({ path: `${source}/${route.request().url().split('/').pop()}` }))
  await page.route(`${first.url}/`, async route => route.fulfill({ response: await route.fetch(), path: `${source}/index.html` }))
}

/**
 * Waits until an element that matches `selector` contains `text`.
 * @param {string} selector
 * @param {string | RegExp} text
 */
async function shows(selector, text) {
  const startedAt = Date.now()
  try {
    await page.locator(selector).filter({ hasText: text }).first().waitFor()
  } catch (cause) {
    const actual = await page.locator(selector).allTextContents()
    throw new Error(`${selector} shows ${JSON.stringify(actual)} instead of ${text}`, { cause })
  }
  console.log(`${selector} shows ${text} after ${Date.now() - startedAt} ms`)
}

const nextFrame = () => page.evaluate(() => new Promise(resolve => requestAnimationFrame(() => requestAnimationFrame(resolve))))

/**
 * Takes screenshots in all sizes and colour schemes, and checks that nothing overflows.
 * @param {string} name
 */
async function screenshots(name) {
  for (const screen of SCREENS) {
    await page.setViewportSize(screen)
    for (const colorScheme of /** @type {const} */ (['dark', 'light'])) {
      await page.emulateMedia({ colorScheme })
      await nextFrame()
      await page.screenshot({ path: `${out}/dashboard-${name}-${screen.width}-${colorScheme}.png`, fullPage: true })
    }
    const overflowing = await page.$$eval('html, section', all => all.filter(it => it.scrollWidth > it.clientWidth).map(it => it.id || it.tagName))
    assert.deepEqual(overflowing, [], `${name} at ${screen.width} pixels`)
  }
}

/** @param {string} node */
const row = node => `#nodes [data-node=${node}]`

/**
 * Returns the number of separate parts of a node's line in the CPU chart.
 * @param {string} node
 */
async function lineParts(node) {
  const path = await page.getAttribute(`[data-chart=cpu] [data-line=${node}]`, 'd')
  return path?.match(/M/g)?.length ?? 0
}

/** @param {string} title */
const fact = title => `#facts div:has(dt:text-is("${title}")) dd`

/** @param {string} path */
async function getDocument(path) {
  const response = await fetch(`${first.url}/v1/${path}`, { headers: { authorization: `Bearer ${TOKEN}` }, signal: AbortSignal.timeout(4000) })
  assert.ok(response.ok, path)
  return response.json()
}

/** Returns the members whose colour in the ring's legend is that of an area of the ring. */
function drawnOwners() {
  return page.evaluate(() => {
    const canvas = /** @type {HTMLCanvasElement} */ (document.querySelector('#ring canvas'))
    const pixels = canvas.getContext('2d')?.getImageData(0, 0, canvas.width, canvas.height).data ?? []
    const colours = new Set()
    for (let at = 0; at < pixels.length; at += 4) {
      if (pixels[at + 3] === 255) colours.add(`rgb(${pixels[at]}, ${pixels[at + 1]}, ${pixels[at + 2]})`)
    }
    const letters = [...document.querySelectorAll('#ring-owners .letter')]
    return letters.filter(letter => colours.has(getComputedStyle(letter).backgroundColor)).map(letter => letter.parentElement?.dataset.node)
  })
}

async function logIn() {
  await page.goto(first.url)
  await page.fill('[name=token]', 'wrong')
  // One rejection of the wrong token arrives only after the right one has been entered.
  const loggedIn = Promise.withResolvers()
  await page.route('**/v1/status*', route => loggedIn.promise.then(() => route.continue()), { times: 1 })
  await page.keyboard.press('Enter')
  await shows('#refused', 'Wrong token')
  await page.fill('[name=token]', TOKEN)
  await page.keyboard.press('Enter')
  loggedIn.resolve(null)
  await shows('#health', 'Healthy')
  await page.click('#ranges [value="5"]')
}

async function healthy() {
  await shows('#health', 'Healthy')
  await shows(`${row('node2')} [data-label=CPU]`, '%')
  await shows('#events li', 'node2 joined the cluster')
  await shows('#events li', 'became the leader of')
  await shows('[data-keyspace=accounts]', /node\d/)
  assert.ok(await lineParts('node2'), 'the history precedes the page')
  assert.ok(await page.locator('[data-chart=cpu] .time').count() >= 2, 'the chart has a time axis')
  if (RKV_OLD_BIN) {
    await shows(`${row(`node${nodes.length}`)} [data-label=CPU]`, 'unknown')
    await shows('#slowlog .note', `Unknown for node${nodes.length}`)
  }
  await screenshots('healthy')
}

/** Takes the picture for the manual: five minutes of load, of which the last has a handoff. */
async function picture() {
  const load = first.bench(nodes, directory, '--mode', 'rate:3000', '--workers', '64', '--duration', '330s')
  await sleep(260_000)
  const joiner = await addNode(directory)
  await commitPlan(first)
  await sleep(50_000)
  await shows('#transfers li:has(progress)', `→ ${joiner.name} ownership handoff`)
  const height = await page.locator('#keyspaces').evaluate(section => section.getBoundingClientRect().top + scrollY)
  await page.screenshot({ path: `${out}/dashboard.png`, fullPage: true, clip: { x: 0, y: 0, width: SCREENS[1].width, height } })
  await load
}

async function newNodeReportsLittleData() {
  const sizes = (await getDocument('history')).nodes.node1.data_bytes
  const firstSize = sizes.find((/** @type {number | null} */ size) => size !== null)
  assert.ok(firstSize < 5e6, `an almost empty node reported ${firstSize} bytes`)
}

async function ringShowsOwners() {
  const { owners } = await getDocument('cluster/ring')
  const names = nodes.map(node => node.name)
  await shows('#ring-owners [data-node=node2]', `B node2 ×${owners.flat().filter((/** @type {string} */ owner) => owner === 'node2').length}`)
  for (const colorScheme of /** @type {const} */ (['dark', 'light'])) {
    await page.emulateMedia({ colorScheme })
    await nextFrame()
    assert.deepEqual(await drawnOwners(), names, colorScheme)
  }
  // The middle of the first partition after three o'clock, on the outer circle.
  const radius = (await page.$eval('#ring canvas', canvas => canvas.clientWidth)) / 2
  const angle = Math.PI / owners.length
  await page.hover('#ring canvas', { position: { x: radius + (radius - 15) * Math.cos(angle), y: radius + (radius - 15) * Math.sin(angle) } })
  await shows('#ring-text', `Partition ${owners.length / 4} ${owners[owners.length / 4].join(', ')}`)

  await page.click('#ring-owners [data-node=node2]')
  await shows('#ring-text', 'node2 Only its replicas')
  // Colours repeat in a large cluster.
  assert.deepEqual((await drawnOwners()).slice(0, 1), ['node2'])
  assert.ok(!(await drawnOwners()).includes('node3'))
  await page.click('#ring-owners [data-node=node2]')

  await page.click('#ring [value=state]')
  await page.reload()
  await shows('#ring-states', `${owners.flat().length.toLocaleString('en')} replicas reachable`)
  assert.equal(await page.locator('#ring-owners li').count(), 0)
  await page.click('#ring [value=owner]')
}

/** Rewrites the node's documents, because one host cannot run this many nodes. */
async function ringOfThirtyMembersFits() {
  const status = await getDocument('status')
  const names = Array.from({ length: 30 }, (_, index) => `rkv-${index}`)
  const members = names.map((name, index) => ({ ...status.members[0], name, ...(index === 7 && { version: null, reachable: false }) }))
  await page.route('**/v1/status', route => route.fulfill({ json: { ...status, members } }))
  for (const partitions of [64, 1024]) {
    const owners = Array.from({ length: partitions }, (_, partition) => [0, 11, 22].map(offset => names[(partition + offset) % names.length]))
    await page.route('**/v1/cluster/ring', route => route.fulfill({ json: { epoch: status.epoch, partitions, replicas: 3, owners } }))
    await page.reload()
    await shows('#ring-owners [data-node=rkv-29]', 'AD rkv-29')
    await shows('#ring-owners [data-node=rkv-7]', 'unreachable')
    await screenshots(`30-members-${partitions}-partitions`)
  }
  await page.unroute('**/v1/status')
  await page.unroute('**/v1/cluster/ring')
  await page.reload()
}

async function slowLogIsText() {
  const threshold = ['CONFIG', 'SET', 'slowlog-log-slower-than']
  const commands = [['CLIENT', 'SETNAME', '<b>name</b>'], ['ECHO', MARKUP], ['CONFIG', 'SET', 'masterauth', 'hunter2']]
  await second.send([...threshold, '0'], ...commands, [...threshold, '-1'])
  await page.click(row('node2'))
  await shows('#slowlog code', MARKUP)
  await shows('#slowlog code', 'masterauth (redacted)')
  assert.equal(await page.locator('#slowlog img, #slowlog .client b').count(), 0)
  assert.ok(!(await page.content()).includes('hunter2'))
  await second.send([...threshold, '10000'])
  await screenshots('selected')
  await page.click(row('node2'))
}

async function keyboardSurvivesRefresh() {
  await page.focus('#nodes button')
  await page.keyboard.press('Enter')
  await page.waitForResponse('**/v1/history*')
  await page.waitForResponse('**/v1/status')
  assert.equal(await page.evaluate(() => document.activeElement?.getAttribute('aria-pressed')), 'true')
  await page.keyboard.press('Enter')
  await page.focus('[data-chart=cpu] svg')
  await page.keyboard.press('ArrowLeft')
  await shows('[data-chart=memory] .note', /\d\d:\d\d:\d\d/)
  await page.fill('#ring input', 'some key')
  await page.keyboard.press('Enter')
  await shows('#ring-text', /Partition \d+ slot \d+/)
  await page.fill('#ring input', '')
  await page.evaluate(() => scrollTo(0, 0))
}

async function killedNodeKeepsItsHistory() {
  second.signal('SIGKILL')
  await shows(row('node2'), 'unreachable')
  await shows(`${row('node2')} [data-label=Memory]`, 'unknown')
  await shows('#events li', 'node2 became unreachable')
  await shows('[data-chart=cpu] .legend, [data-chart=requests] .note', /unknown|of \d+ nodes/)
  await screenshots('killed')
  await page.reload()
  await shows('#events li', 'node2 became unreachable')
  const parts = await lineParts('node2')
  assert.ok(parts > 0, 'the history of a dead node survives a reload')
  await second.start()
  await shows(`${row('node2')} [data-label=CPU]`, '%')
  assert.ok(await lineParts('node2') > parts, 'the outage is a gap')
  await shows('#health', 'Healthy')
}

async function idleClusterHasARateWhileANodeIsDown() {
  stopLoad()
  second.signal('SIGKILL')
  await shows(row('node2'), 'unreachable')
  await shows(fact('Requests/s'), RKV_OLD_BIN ? /^0\d+ of \d+ nodes$/ : /^0reachable nodes$/)
  await shows('#ring-owners [data-node=node2]', 'unreachable')
  await shows('#ring-states', /\d+ replicas unreachable/)
  await page.click('#ring [value=state]')
  await screenshots('idle-killed')
  await page.click('#ring [value=owner]')
  await second.start()
  startLoad(nodes)
  await shows('#health', 'Healthy')
}

async function frozenNodeDelaysNothing() {
  second.signal('SIGSTOP')
  // The page's timeout is 5 s.
  const paths = ['status', 'keyspaces', 'history', 'services', 'slowlog']
  await Promise.all(paths.map(async path => {
    const startedAt = Date.now()
    await getDocument(path)
    console.log(`/v1/${path} took ${Date.now() - startedAt} ms`)
  }))
  await shows(row('node2'), /not responding|unreachable/)
  await shows('#slowlog .note', 'node2')
  await shows('#source', 'live')
  await screenshots('frozen')
  second.signal('SIGCONT')
  await shows('#health', 'Healthy')
}

async function frozenServerIsAnnounced() {
  first.signal('SIGSTOP')
  await shows('#health', 'node1 is not responding')
  await shows('#alarms a', 'node2')
  await screenshots('silent')
  first.signal('SIGCONT')
  await shows('#health', 'Healthy')
}

async function transfersComeFirst() {
  await first.send(...Array.from({ length: 600 }, (_, index) => ['SET', `blob:${index}`, randomBytes(6000).toString('base64')]))
  const joiner = await addNode(directory)
  nodes.push(joiner)
  await commitPlan(first)
  await shows('#transfers li:has(progress)', `→ ${joiner.name} ownership handoff`)
  await shows('#transfers .note', /\d+ active, \d+ waiting/)
  for (const screen of SCREENS) {
    await page.setViewportSize(screen)
    const topDown = await page.$$eval('section', all => all.filter(it => it.offsetHeight > 0).sort((a, b) => a.offsetTop - b.offsetTop).map(it => it.id))
    assert.deepEqual(topDown.slice(0, 2), ['overview', 'transfers'], `at ${screen.width} pixels`)
  }
  await shows('#ring-states', 'in transfer')
  await screenshots('handoff')
  await first.cli('cluster', 'wait', '--timeout', '280s')
  await page.locator('#transfers').waitFor({ state: 'hidden' })
}

async function lostMajorityMakesCountsUnknown() {
  for (const node of nodes.slice(1)) node.signal('SIGKILL')
  await shows('#health', 'No quorum')
  await shows('[data-keyspace=accounts]', /no leader.*unknown/)
  assert.match(await first.cli('keyspace', 'list'), /accounts .* unknown/)
  await shows('#events li', 'alarm')
  await screenshots('no-majority')
  await page.reload()
  await page.click('#ranges [value="60"]')
  await shows('[data-keyspace=accounts]', /no leader.*unknown/)
  await shows('#events li', 'node2 joined the cluster')
  await screenshots('reloaded')
}

await sleep(1000 * Number(WARM_UP_S))
const steps = [
  healthy, newNodeReportsLittleData, ringShowsOwners, ringOfThirtyMembersFits, slowLogIsText,
  keyboardSurvivesRefresh, killedNodeKeepsItsHistory, idleClusterHasARateWhileANodeIsDown, frozenNodeDelaysNothing,
  frozenServerIsAnnounced, transfersComeFirst, lostMajorityMakesCountsUnknown,
]
const selected = STEPS?.split(',').map(name => [...steps, picture].find(step => step.name === name) ?? assert.fail(`unknown step ${name}`))
for (const step of [logIn, ...(selected ?? steps)]) {
  console.log(`== ${step.name}`)
  await step().catch(async error => {
    await page.screenshot({ path: `${out}/dashboard-failure.png`, fullPage: true })
    throw error
  })
  assert.deepEqual(errors, [])
}
await browser.close()
console.log(`screenshots are in ${out}`)
process.exit(0)
