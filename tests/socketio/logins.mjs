// Logs people in as the meeting service does: express-session, connect-redis and node-redis, whose client has no listener for
// errors, so that this process ends when its connection to Redis does.
//
//   node logins.mjs REDIS_PORT_AND_HOST [LISTEN]
//
// `GET /visit` counts a visit in the session and answers with the count. Prints `listening PORT`; ends with standard input.
import express from 'express';
import session from 'express-session';
import RedisStore from 'connect-redis';
import { createClient } from 'redis';

const [host, port] = process.argv[2].split(':');
const client = createClient({ socket: { host, port: Number(port) } });
await client.connect();

const app = express();
app.use(
  session({
    secret: 'a secret of the tests',
    name: 'edumeet.sid',
    resave: true,
    saveUninitialized: true,
    store: new RedisStore({ client }),
    cookie: { httpOnly: true, maxAge: 60 * 60 * 1000 },
  }),
);
app.get('/visit', (request, response, next) => {
  request.session.visits = (request.session.visits ?? 0) + 1;
  // Answered when it is saved: what the visitor hears of is to last.
  request.session.save((error) => (error ? next(error) : response.json({ visits: request.session.visits })));
});
// eslint-disable-next-line no-unused-vars -- express knows a handler of errors by its four arguments
app.use((error, request, response, next) => {
  // express-session also reports a command that fails after the response. A second response would close the connection.
  if (response.headersSent) return;
  response.status(503).json({ error: String(error.message) });
});

const server = app.listen(0, '127.0.0.1', () => console.log(`listening ${server.address().port}`));
process.stdin.resume();
process.stdin.on('end', () => process.exit(0));
