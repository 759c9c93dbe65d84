// Requests to the node that served the page, and the parts of its documents that the page uses.
// HTTP.md describes the documents.

/**
 * @typedef {object} Member
 * @property {string} name
 * @property {string} status
 * @property {boolean} reachable
 * @property {number} vnodes_percent
 * @property {number | null} pending_vnodes_percent
 * @property {string} peer
 * @property {string} http
 * @property {string | null} zone
 * @property {number} weight
 * @property {string | null} version Null if the member has not reported.
 * @property {number | null} up_since_ms
 * @property {number | null} unreachable_since_ms
 * @property {number | null} disk_free_bytes
 * @property {number | null} clock_ahead_ms
 */

/**
 * @typedef {object} Transfer
 * @property {string} kind
 * @property {string} [keyspace]
 * @property {number} partition
 * @property {string} from
 * @property {string} to
 * @property {string} state
 * @property {number} keys_done
 * @property {number} keys_total
 * @property {number} bytes_done
 * @property {number} bytes_total
 * @property {number} keys_per_s
 * @property {number | null} eta_s
 * @property {string | null} waiting_for
 * @property {string | null} last_error
 * @property {boolean} settled
 */

/**
 * @typedef {object} Scrub
 * @property {string} node
 * @property {string} state
 * @property {number | null} completed_ms
 * @property {{phase: string, percent: number, corruptions: number} | null} pass
 */

/**
 * @typedef {object} ChangeLog
 * @property {string} keyspace
 * @property {number | null} bytes
 * @property {number | null} retained_ms
 * @property {number} [export_lag_ms]
 * @property {number} [horizon_lag_ms]
 * @property {boolean} is_truncated
 * @property {{name: string, lag_ms: number, has_gap: boolean, activity: string | null, error: string | null}[]} consumers
 * @property {string | null} error
 */

/**
 * @typedef {object} Status
 * @property {string} health
 * @property {{node: string, what: string, remedy: string, since_ms: number | null, consequence_of?: string}[]} troubles
 * @property {number} now_ms
 * @property {string} node
 * @property {string} cluster
 * @property {number} epoch
 * @property {number} hints
 * @property {boolean} handoff_paused
 * @property {{ok: number, degraded: number, no_quorum: number}} partitions
 * @property {{all: number, without_leader: number}} shards
 * @property {Member[]} members
 * @property {Transfer[]} transfers
 * @property {Scrub[]} scrubs
 * @property {{node: string, partitions: number, raft_replicas: number}[]} rebuilding
 * @property {ChangeLog[]} change_logs
 * @property {string | null} joining
 * @property {string[]} warnings
 */

/**
 * @typedef {object} Shard
 * @property {number} first_slot
 * @property {number} last_slot
 * @property {string | null} leader
 * @property {string[]} nodes
 * @property {number} keys
 * @property {boolean} keys_known
 * @property {number | null} load
 * @property {string | null} state
 * @property {string | null} waits_for
 */

/**
 * @typedef {object} Keyspace
 * @property {string} name
 * @property {string} rule
 * @property {Record<string, unknown>} properties
 * @property {number} keys
 * @property {boolean} keys_known
 * @property {Shard[]} [shards]
 */

/**
 * @typedef {'reads_per_s' | 'writes_per_s' | 'failed_per_s' | 'read_p99_us' | 'write_p99_us'
 *   | 'cpu_percent' | 'memory_bytes' | 'connections' | 'data_bytes'} Field
 * @typedef {Record<Field, (number | null)[]> & {since_ms: number}} Series
 * @typedef {{at_ms: number, kind: string, text: string, seen_by: string[]}} ClusterEvent
 */

/**
 * @typedef {object} History
 * @property {number} start_ms
 * @property {number} end_ms
 * @property {number} interval_ms
 * @property {Record<string, Series>} nodes
 * @property {ClusterEvent[]} events
 */

/**
 * @typedef {{node: string, at_ms: number, duration_us: number, args: string[], client: string,
 *   client_name: string}} SlowCommand
 * @typedef {{entries: SlowCommand[], missing: string[]}} SlowLog
 * @typedef {{epoch: number, partitions: number, replicas: number, owners: string[][]}} Ring
 * @typedef {{partition: number, slot: number, preflist: {node: string, role: string}[]}} KeyLocation
 */

/**
 * @typedef {Record<'ok' | 'rejected' | 'busy' | 'panicked' | 'duration_us' | 'activations' | 'executors'
 *   | 'queued' | 'scheduled' | 'dead_letters' | 'futures', number> & {name: string}} ServiceActivity
 * @typedef {{nodes: Record<string, ServiceActivity[]>, missing: string[], paused: string[]}} Services
 */

/** Well above the second for which the node waits for a silent member. */
const TIMEOUT_MS = 5000
const TOKEN_KEY = 'rkv-token'

/** The node requires a token, or a different one. */
export class Unauthorized extends Error {}

export const hasToken = () => sessionStorage.getItem(TOKEN_KEY) !== null

/** @param {string | null} token */
export function setToken(token) {
  if (token === null) sessionStorage.removeItem(TOKEN_KEY)
  else sessionStorage.setItem(TOKEN_KEY, token)
}

/**
 * @param {string} path
 * @returns {Promise<any>}
 */
async function get(path) {
  const token = sessionStorage.getItem(TOKEN_KEY)
  const headers = new Headers()
  try {
    if (token !== null) headers.set('authorization', `Bearer ${token}`)
  } catch {
    throw new Unauthorized('the token has characters that a header cannot carry')
  }
  const response = await fetch(path, { headers, cache: 'no-store', signal: AbortSignal.timeout(TIMEOUT_MS) })
  if (response.ok) return response.json()
  const body = await response.json().catch(() => null)
  const message = body?.error?.message ?? `status ${response.status}`
  if (response.status !== 401) throw new Error(message)
  // The rejection of an earlier token says nothing about the one that was entered since.
  if (hasToken() && sessionStorage.getItem(TOKEN_KEY) !== token) return get(path)
  throw new Unauthorized(message)
}

/** @returns {Promise<Status>} */
export const getStatus = () => get('/v1/status')

/** @returns {Promise<{keyspaces: Keyspace[]}>} */
export const getKeyspaces = () => get('/v1/keyspaces')

/** @type {(seconds: number) => Promise<History>} */
export const getHistory = seconds => get(`/v1/history?seconds=${seconds}`)

/** @returns {Promise<SlowLog>} */
export const getSlowLog = () => get('/v1/slowlog')

/** @returns {Promise<Services>} */
export const getServices = () => get('/v1/services')

/** @returns {Promise<Ring>} */
export const getRing = () => get('/v1/cluster/ring')

/** @type {(key: string) => Promise<KeyLocation>} */
export const locateKey = key => get(`/v1/cluster/ring?key=${encodeURIComponent(key)}`)

/** @param {unknown} error */
export const messageOf = error => (error instanceof Error ? error.message : String(error))
