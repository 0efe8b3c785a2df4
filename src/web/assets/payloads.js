// Shows payloads: decoded by the codec server, indented, and with a button that copies their exact text.
import {decode, hasCodec, TOKENS} from './codec.js';
import {element} from './server.js';

// Shorter JSON stays in one line.
const LINE_MAX = 60;
const DEPTH_MAX = 30;
const DECODED_MAX = 2000;
// Time after which a codec server that has failed is asked again.
const RETRY = 10_000;
// What the codec server has made of each payload: {text}, {error}, or {} while it is asked or cannot decode it.
const decoded = new Map();

// Changes only the spaces between tokens, so numbers and the order of keys stay.
const indented = json => {
  if (json.length <= LINE_MAX) return json;
  const tokens = json.match(TOKENS) ?? [];
  let depth = 0;
  const line = () => `\n${'  '.repeat(Math.min(Math.max(depth, 0), DEPTH_MAX))}`;
  const [opens, closes] = [['[', '{'], [']', '}']].map(signs => token => signs.includes(token));
  if (!opens(tokens[0])) return json;
  return tokens.map((token, at) => {
    if (opens(token) && !closes(tokens[at + 1])) return depth += 1, token + line();
    if (closes(token) && !opens(tokens[at - 1])) return depth -= 1, line() + token;
    return token === ',' ? token + line() : token === ':' ? ': ' : token;
  }).join('');
};

// Python escapes every letter that is not ASCII. Invisible characters stay escaped.
const readable = json => json.replace(/\\ud[89ab]..\\ud[c-f]..|\\u[\da-f]{4}|\\./gi, escape => {
  const sign = escape.length > 2 && String.fromCharCode(...escape.split('\\u').slice(1).map(digits => parseInt(digits, 16)));
  return sign && /^[^\0-\x7f\p{C}\p{Z}]$/u.test(sign) ? sign : escape;
});

const askCodec = async keys => {
  if (decoded.size > DECODED_MAX) decoded.clear();
  keys.forEach(key => decoded.set(key, {}));
  try {
    (await decode(keys.map(key => JSON.parse(key)))).forEach((text, at) => decoded.set(keys[at], {text}));
  } catch (error) {
    keys.forEach(key => decoded.set(key, {error: error.message}));
    setTimeout(() => keys.forEach(key => decoded.delete(key)), RETRY);
  }
  showPayloads(document);
};

const showDecoded = root => {
  const unknown = new Set();
  for (const span of root.querySelectorAll('[data-payload]')) {
    const {text, error} = decoded.get(span.dataset.payload) ?? {};
    if (!decoded.has(span.dataset.payload)) unknown.add(span.dataset.payload);
    if (error) span.dataset.error = error;
    if (text === undefined) continue;
    const shown = element('span', {textContent: text});
    shown.dataset.json = '';
    span.replaceWith(shown);
  }
  if (unknown.size) askCodec([...unknown]);
};

const messageOf = json => {
  try {
    return JSON.parse(json).message ?? json;
  } catch {
    return json;
  }
};

export const showPayloads = root => {
  if (hasCodec) showDecoded(root);
  for (const span of root.querySelectorAll(':is([data-json], [data-copy], [data-payload]):not([data-exact])')) {
    const isJson = span.dataset.json !== undefined;
    // Of a payload that is not JSON, the button copies the data in Base64.
    span.dataset.exact = span.dataset.payload ? JSON.parse(span.dataset.payload).data ?? '' : span.textContent;
    if (isJson) span.textContent = span.closest('[data-failure]') ? messageOf(span.textContent) : readable(indented(span.textContent));
    if (span.nextElementSibling?.matches('.copy') || span.closest('[data-failure]')) continue;
    span.after(element('button', {type: 'button', className: 'copy', ariaLabel: 'Copy', title: 'Copy'}));
  }
};

const copy = async text => {
  if (navigator.clipboard) return navigator.clipboard.writeText(text);
  // Without TLS, browsers offer only this way.
  const put = event => {
    event.clipboardData.setData('text/plain', text);
    event.preventDefault();
  };
  document.addEventListener('copy', put, {once: true});
  if (!document.execCommand('copy')) throw new Error('the browser refused');
};

export const listenToPayloads = () => {
  document.addEventListener('click', async ({target}) => {
    if (!target.matches('.copy')) return;
    target.dataset.state = await copy(target.previousElementSibling.dataset.exact).then(() => 'Copied', () => 'Not copied');
    setTimeout(() => delete target.dataset.state, 1500);
  });
  // Earlier arguments that are encoded become the text of their field.
  for (const earlier of hasCodec ? document.querySelectorAll('[data-arguments]') : []) {
    const area = earlier.querySelector('textarea');
    decode(JSON.parse(earlier.dataset.arguments).payloads).then(texts => {
      if (!area.value && !texts.includes(undefined)) area.defaultValue = texts.join('\n').replaceAll('\r', '');
    }, error => { area.placeholder += `. ${error.message}`; });
  }
};
