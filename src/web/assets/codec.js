// Uses a codec server to decode payloads that are not JSON, and to encode the arguments that users enter. The browser
// talks to the codec server directly, so Everstep never sees the decoded content.
import {call, refusal} from './server.js';

const {codec, codecToken, namespace, root} = document.body.dataset;
const TIMEOUT = 15_000;
// HTTP statuses with which codec servers refuse a whole request because they cannot decode one of its payloads.
const BAD_PAYLOAD = [400, 422, 500];
// Matches one JSON token: a string, a punctuation character, or any other literal.
export const TOKENS = /"[^"\\]*(?:\\.[^"\\]*)*"|[[\]{},:]|[^\s"[\]{},:]+|"/g;

export const hasCodec = Boolean(codec);

const authorization = async () => {
  if (codecToken === undefined) return {};
  const answer = await call(`${root}/codec-token`);
  const text = await answer.text();
  if (!answer.ok) throw new Error(refusal(answer, text));
  return {Authorization: `Bearer ${text}`};
};

// Browsers send cookies to another origin only if its response allows credentials, and otherwise fail the request.
// Some codec servers need cookies and others don't allow them, so both ways are tried, the last successful one first.
let cookieModes = ['include', 'omit'];

const post = async (action, request) => {
  const signal = AbortSignal.timeout(TIMEOUT);
  for (const credentials of cookieModes) {
    const answer = await fetch(`${codec.replace(/\/$/, '')}/${action}`, {...request, method: 'POST', credentials, signal}).catch(() => undefined);
    if (answer?.ok) cookieModes = [credentials, ...cookieModes.filter(mode => mode !== credentials)];
    if (answer) return answer;
  }
  throw new Error(`The codec server ${codec} does not answer, or does not allow requests from ${location.origin}.`);
};

const ask = async (action, payloads) => {
  const headers = {'Content-Type': 'application/json', 'X-Namespace': namespace ?? '', ...await authorization()};
  const answer = await post(action, {headers, body: JSON.stringify({payloads})});
  if (answer.status === 401 || answer.status === 403) {
    const why = codecToken === undefined ? 'It got no token: see web.codec_pass_access_token.' : 'If your token has expired, log in again.';
    throw new Error(`The codec server refused with ${answer.status}. ${why}`);
  }
  if (!answer.ok) throw Object.assign(new Error(`The codec server answered ${answer.status}.`), {blamesPayload: BAD_PAYLOAD.includes(answer.status)});
  const answered = (await answer.json().catch(() => undefined))?.payloads;
  if (answered?.length !== payloads.length) throw new Error('The codec server did not answer with one payload for each that it got.');
  return answered;
};

// Decodes payloads at the codec server. Returns the JSON text of each, or `undefined` if it is still not JSON.
export const decode = async payloads => (await ask('decode', payloads)).map(({metadata, data}) => {
  const encoding = atob(metadata?.encoding ?? '');
  if (encoding === 'binary/null') return 'null';
  if (!encoding.startsWith('json/')) return undefined;
  return new TextDecoder().decode(Uint8Array.from(atob(data ?? ''), sign => sign.charCodeAt(0)));
});

// Splits a text of consecutive JSON values into one string per value. Throws if it is not valid JSON.
const values = content => {
  const found = [];
  let depth = 0;
  let start = 0;
  for (const {0: token, index} of content.matchAll(TOKENS)) {
    if (!depth) start = index;
    if ('[{'.includes(token)) depth += 1;
    if (']}'.includes(token)) depth -= 1;
    if (!depth) found.push(content.slice(start, index + token.length));
  }
  try {
    if (depth) throw new SyntaxError('a bracket is open');
    found.forEach(value => JSON.parse(value));
  } catch (error) {
    throw new Error(`The input is not JSON (${error.message}). Put a text in quotes: "hello".`);
  }
  return found;
};

const payload = value => {
  if (value === 'null') return {metadata: {encoding: btoa('binary/null')}};
  const data = new TextEncoder().encode(value).reduce((bytes, byte) => bytes + String.fromCharCode(byte), '');
  return {metadata: {encoding: btoa('json/plain')}, data: btoa(data)};
};

// Encodes a form's edited arguments at the codec server, and sends the result in place of the plain text.
export const encodeInput = async (form, fields) => {
  const area = form.querySelector('textarea[name=input]');
  if (!hasCodec || !area) return;
  if (area.value.trim() === area.defaultValue.trim()) {
    // The arguments are unedited. Do not send their decoded text: an empty field makes the server keep the original
    // payloads.
    if (area.closest('[data-arguments]')) fields.set('input', '');
    return;
  }
  const payloads = values(area.value).map(payload);
  const encoded = payloads.length ? await ask('encode', payloads).catch(error => {
    throw new Error(`${error.message} So nothing was sent.`);
  }) : [];
  fields.delete('input');
  fields.set('input_encoded', JSON.stringify({payloads: encoded}));
};
