// node-redis, standalone and cluster. It waits to reconnect to a dead node, so some reads fail.
const { createClient, createCluster, RESP_TYPES, commandOptions } = require('redis');
const { isCluster, ports, binary, line, readsWhileKilled } = require('./lines');

const url = (port) => `redis://127.0.0.1:${port}`;
// The reads that may fail while a node is down. Version 6 refreshes its slot map after a while.
// Version 4 does so only on MOVED, which rkv never sends, so the dead node's keys fail until it
// restarts.
const PATIENCE = commandOptions ? 100 : 30;

function within(ms, reply) {
  const late = new Promise((_, reject) => setTimeout(() => reject(new Error(`no reply within ${ms} ms`)), ms));
  return Promise.race([reply, late]);
}

function bytesOf(client, key) {
  if (commandOptions) return client.get(commandOptions({ returnBuffers: true }), key);
  return client.withTypeMapping({ [RESP_TYPES.BLOB_STRING]: Buffer }).get(key);
}

async function common(client, prefix) {
  await line('set-get', '1', async () => (await client.set(`${prefix}:a`, '1')) && client.get(`${prefix}:a`));
  await line('del', 1, () => client.del(`${prefix}:a`));
  await line('mget', ['1', null], async () => {
    await client.set(`{${prefix}}:m`, '1');
    return client.mGet([`{${prefix}}:m`, `{${prefix}}:none`]);
  });
  await line('expire', 1, async () => Number(await client.expire(`{${prefix}}:m`, 100)));
  await line('binary', true, async () => {
    await client.set(`${prefix}:bin`, binary);
    return binary.equals(await bytesOf(client, `${prefix}:bin`));
  });
}

(async () => {
  const plain = createClient({ url: url(ports[0]) });
  plain.on('error', () => {});
  await plain.connect();
  await line('connect', 'PONG', () => plain.ping());
  await common(plain, 'nr');
  await line('pipeline', 100, async () => {
    // Commands issued in the same tick are sent as one pipeline.
    const replies = await Promise.all([...Array(100).keys()].map((i) => plain.set(`nr:${i}`, String(i))));
    return replies.filter((reply) => reply === 'OK').length;
  });

  await line('pipeline', ['OK', 1], () => plain.multi().set('nr:t', '1').del('nr:t').exec());

  if (!isCluster) {
    await line('killed', 0, () => readsWhileKilled((i) => plain.get(`nr:${i}`), true));
    process.exit(0);
  }

  const cluster = createCluster({
    rootNodes: ports.map((port) => ({ url: url(port) })),
    defaults: { socket: { connectTimeout: 500 } },
  });
  cluster.on('error', () => {});
  cluster.on('node-error', () => {});
  await line('cluster', 3, async () => {
    await cluster.connect();
    return new Set(cluster.masters.map((master) => master.address)).size;
  });
  await common(cluster, 'nrc');
  for (let i = 0; i < 100; i++) await cluster.set(`nrc:${i}`, String(i)).catch(() => {});
  await line('cluster-killed', true, async () =>
    (await readsWhileKilled((i) => within(500, cluster.get(`nrc:${i}`)), true)) <= PATIENCE);
  await line('killed', 0, () => readsWhileKilled((i) => plain.get(`nr:${i}`), false));
  process.exit(0);
})();
