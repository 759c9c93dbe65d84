// connect-redis: Express sessions must survive node failures.
const express = require('express');
const session = require('express-session');
const { createClient } = require('redis');
const { db, ports } = require('./lines.js');

const kept = [];
let url;

exports.name = 'sessions';

exports.begin = async () => {
  // The package exports only an ES module, under the condition `import`.
  const { RedisStore } = await import('connect-redis');
  const client = createClient({ url: `redis://127.0.0.1:${ports[0]}/${db}`, disableOfflineQueue: true });
  client.on('error', () => {});
  await client.connect();
  const app = express();
  app.use(session({ store: new RedisStore({ client }), secret: 'x', resave: false, saveUninitialized: false }));
  app.get('/in/:user', (request, response) => {
    request.session.user = request.params.user;
    response.send('ok');
  });
  app.get('/who', (request, response) => response.send(request.session.user ?? 'nobody'));
  // A failure to save the session is reported after the response has been sent.
  app.use((error, request, response, _next) => response.headersSent || response.status(500).send(String(error)));
  const server = await new Promise((begun) => {
    const server = app.listen(0, '127.0.0.1', () => begun(server));
  });
  url = `http://127.0.0.1:${server.address().port}`;
};

const get = async (path, cookie) => {
  const response = await fetch(url + path, { headers: cookie ? { cookie } : {} });
  const text = await response.text();
  if (!response.ok) throw new Error(text);
  return [text, response.headers.get('set-cookie')];
};

const logIn = async (user) => {
  const [, cookie] = await get(`/in/${user}`);
  if (!cookie) throw new Error('no session was begun');
  return cookie;
};

exports.works = async () => (await get('/who', await logIn('me')))[0] === 'me';

exports.step = async () => {
  const user = String(kept.length);
  const cookie = await logIn(user);
  if ((await get('/who', cookie))[0] !== user) throw new Error('the session was not kept');
  kept.push(cookie);
};

exports.complaint = async () => {
  let lost = 0;
  for (const [user, cookie] of kept.entries()) lost += (await get('/who', cookie))[0] !== String(user);
  return lost > 0 ? `${lost} of ${kept.length} sessions are lost` : '';
};
