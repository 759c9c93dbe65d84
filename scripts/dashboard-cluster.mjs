// The cluster and the load for the browser test in dashboard.mjs.
import { execFile, spawn } from 'node:child_process'
import { once } from 'node:events'
import { writeFile } from 'node:fs/promises'
import { connect, createServer } from 'node:net'
import { setTimeout as sleep } from 'node:timers/promises'
import { promisify } from 'node:util'

const { RKV_BIN = 'rkv', RKV_OLD_BIN, NODES = '3', PARTITIONS = '64', KEYSPACES: keyspaceCount = '5' } = process.env

export const TOKEN = 'dashboard-test-token'
const AUTH = ['AUTH', 'dashboard-test-password']
const SECRETS = {
  RKV_TOKEN: TOKEN,
  RKV_HTTP__TOKEN: TOKEN,
  RKV_REDIS__PASSWORD: AUTH[1],
  RKV_CLUSTER__SECRET: 'dashboard-test-cluster-secret',
  RKV_CLUSTER__CLIENT_SECRET: 'dashboard-test-client-secret',
}
const KEYSPACES = [['sessions', 'ttl_ms=3600000'], ['orders', 'rule=strong', 'shards=4..8'], ['accounts', 'rule=strong']]
/** Low enough that the handoff of a few megabytes can be watched. */
const TRANSFER_BYTES_PER_S = 65_536

/** Returns three free ports. */
async function freePorts() {
  const servers = [0, 1, 2].map(() => createServer().listen(0, '127.0.0.1'))
  await Promise.all(servers.map(server => once(server, 'listening')))
  const ports = servers.map(server => /** @type {import('node:net').AddressInfo} */ (server.address()).port)
  await Promise.all(servers.map(server => once(server.close(), 'close')))
  return ports
}

/** @param {string[]} args */
const encode = args => `*${args.length}\r\n${args.map(arg => `$${Buffer.byteLength(arg)}\r\n${arg}\r\n`).join('')}`

export class Node {
  /** @type {import('node:child_process').ChildProcess | null} */
  #process = null

  /**
   * @param {string} name
   * @param {string} program
   * @param {string} directory
   * @param {number[]} ports
   */
  constructor(name, program, directory, [redis, peer, http]) {
    this.name = name
    this.program = program
    this.redisPort = redis
    this.peer = `127.0.0.1:${peer}`
    this.url = `http://127.0.0.1:${http}`
    this.environment = { ...process.env, ...SECRETS, RKV_NODE: this.url }
    this.settings = [
      `node.name=${name}`, `node.data_dir=${directory}/${name}`, `ring.partitions=${PARTITIONS}`, `transfers.bytes_per_s=${TRANSFER_BYTES_PER_S}`,
      `listen.redis=127.0.0.1:${redis}`, `listen.peer=${this.peer}`, `listen.http=127.0.0.1:${http}`,
      'redis.databases=default,strong',
    ]
  }

  /** Starts the process and waits for its first line. */
  async start() {
    const args = ['start', ...this.settings.flatMap(setting => ['--set', setting])]
    const child = spawn(this.program, args, { env: this.environment, stdio: ['ignore', 'pipe', 'ignore'] })
    this.#process = child
    await once(child.stdout, 'data', { signal: AbortSignal.timeout(60_000) })
  }

  /** @param {NodeJS.Signals} signal */
  signal(signal) {
    this.#process?.kill(signal)
  }

  /** @param {string[]} args */
  async cli(...args) {
    return (await promisify(execFile)(this.program, args, { env: this.environment, timeout: 400_000 })).stdout
  }

  /**
   * Runs `rkv bench` against `targets`, with its files in `directory`.
   * @param {Node[]} targets
   * @param {string} directory
   * @param {string[]} args
   */
  async bench(targets, directory, ...args) {
    const secretFile = `${directory}/client-secret`
    await writeFile(secretFile, SECRETS.RKV_CLUSTER__CLIENT_SECRET)
    await this.cli('bench', '--secret-file', secretFile, '--test-dir', directory, ...args, '--target', ...targets.map(node => node.peer))
  }

  /**
   * Sends Redis commands on a new connection, and waits until the node has answered them.
   * @param {string[][]} commands
   */
  async send(...commands) {
    const socket = connect(this.redisPort, '127.0.0.1').resume()
    socket.write([AUTH, ...commands, ['QUIT']].map(encode).join(''))
    await once(socket, 'close', { signal: AbortSignal.timeout(60_000) })
  }

  /**
   * Reads and writes a keyspace at a varying rate, until `signal` is aborted.
   * @param {string} keyspace
   * @param {AbortSignal} signal
   */
  async load(keyspace, signal) {
    for (const phase = Math.random() * 6; !signal.aborted; await sleep(1000, null, { ref: false })) {
      const socket = connect(this.redisPort, '127.0.0.1').unref()
      try {
        socket.write(encode(AUTH) + encode(['RKV.USE', keyspace]))
        for await (const reply of socket) {
          if (signal.aborted) return
          const pauseMs = String(reply).startsWith('-') ? 500 : 70 + 40 * Math.sin(phase + Date.now() / 20_000)
          await sleep(pauseMs, null, { ref: false })
          const key = `user:${Math.floor(Math.random() * 5000)}`
          socket.write(encode(Math.random() < 0.3 ? ['SET', key, new Date().toISOString()] : ['GET', key]))
        }
      } catch {
        // The node is down.
      }
    }
  }
}

/** @type {Node[]} */
const started = []
process.on('exit', () => started.forEach(node => node.signal('SIGKILL')))
for (const signal of ['SIGINT', 'SIGTERM']) process.on(signal, () => process.exit(1))

/**
 * Starts the next node, and stages its join unless it is the first.
 * @param {string} directory
 * @param {string} program
 */
export async function addNode(directory, program = RKV_BIN) {
  const node = new Node(`node${started.length + 1}`, program, directory, await freePorts())
  if (RKV_OLD_BIN && program === RKV_BIN) node.settings.push('ring.format=1')
  started.push(node)
  await node.start()
  if (node !== started[0]) await node.cli('cluster', 'join', started[0].peer)
  return node
}

/** @param {Node} node */
export async function commitPlan(node) {
  const { plan } = JSON.parse(await node.cli('--json', 'cluster', 'plan'))
  await node.cli('cluster', 'commit', '--plan', plan)
}

/**
 * Starts a cluster as the environment variables of scripts/dashboard describe it.
 * @param {string} directory
 */
export async function startCluster(directory) {
  /** @type {Node[]} */
  const nodes = []
  for (let number = 1; number <= Number(NODES); number++) {
    nodes.push(await addNode(directory, (number === Number(NODES) && RKV_OLD_BIN) || RKV_BIN))
  }
  const [first] = nodes
  await commitPlan(first)
  await first.cli('cluster', 'wait', '--timeout', '280s')
  // `default` and `strong` always exist.
  for (let index = 0; index < Number(keyspaceCount) - 2; index++) {
    const [name, ...properties] = KEYSPACES[index] ?? [`tenant-${index}`, index % 3 ? 'rule=strong' : 'rule=siblings']
    await first.cli('keyspace', 'create', name, ...properties)
    await first.send(['RKV.USE', name], ['SET', 'key', 'value'])
  }
  return nodes
}

/**
 * Sends requests to all `nodes`, and returns a function that stops them.
 * @param {Node[]} nodes
 */
export function startLoad(nodes) {
  const controller = new AbortController()
  const loaded = ['default', 'strong', ...KEYSPACES.map(([name]) => name)]
  nodes.forEach((node, index) => [0, 1].forEach(offset => node.load(loaded[(2 * index + offset) % loaded.length], controller.signal)))
  return () => controller.abort()
}
