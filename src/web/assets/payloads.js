// Shows payloads: decoded by the codec server, indented, and with a button that copies their exact text.
import {decode, hasCodec, TOKENS} from './codec.js';
import {element, parse} from './server.js';

// JSON up to this many characters is shown on one line instead of being indented.
const LINE_MAX = 60;
const DEPTH_MAX = 30;
const DECODED_MAX = 2000;
// Milliseconds after which payloads are sent to the codec server again if decoding failed.
const RETRY = 10_000;
// How often a refused request is split in half to find the payloads that the codec server cannot decode.
const SPLITS_MAX = 30;
// The codec server's result for each payload: {text}, {error}, or no text while the request is pending or if the result
// is not JSON.
const decoded = new Map();

// Indents JSON by changing only the whitespace between tokens, so that numbers keep their digits and keys their order.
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

// Turns \uXXXX escapes into characters, because Python escapes all non-ASCII text in JSON. Invisible characters stay
// escaped.
const readable = json => json.replace(/\\ud[89ab]..\\ud[c-f]..|\\u[\da-f]{4}|\\./gi, escape => {
  const sign = escape.length > 2 && String.fromCharCode(...escape.split('\\u').slice(1).map(digits => parseInt(digits, 16)));
  return sign && /^[^\0-\x7f\p{C}\p{Z}]$/u.test(sign) ? sign : escape;
});

const decodeInParts = async (keys, budget) => {
  try {
    (await decode(keys.map(key => JSON.parse(key)))).forEach((text, at) => decoded.set(keys[at], {text}));
  } catch (error) {
    if (error.blamesPayload && keys.length > 1 && budget.splits-- > 0) {
      const half = keys.length >> 1;
      return Promise.all([keys.slice(0, half), keys.slice(half)].map(part => decodeInParts(part, budget)));
    }
    keys.forEach(key => decoded.set(key, {error: error.message}));
    setTimeout(() => keys.forEach(key => decoded.delete(key)), RETRY);
  }
};

const askCodec = async keys => {
  if (decoded.size > DECODED_MAX) decoded.clear();
  keys.forEach(key => decoded.set(key, {}));
  await decodeInParts(keys, {splits: SPLITS_MAX});
  showPayloads(document);
};

const showDecoded = root => {
  const unknown = new Set();
  for (const span of root.querySelectorAll('[data-payload]')) {
    const {text, error} = decoded.get(span.dataset.payload) ?? {};
    if (!decoded.has(span.dataset.payload)) unknown.add(span.dataset.payload);
    if (error && !span.firstElementChild) span.append(element('span', {className: 'red', textContent: ` ${error}`}));
    if (text === undefined) continue;
    const shown = element('span', {textContent: text});
    shown.dataset.json = '';
    span.replaceWith(shown);
  }
  if (unknown.size) askCodec([...unknown]);
};

// Returns the text in a JSON string, or a field of a failure's encoded attributes: by default its message.
const textOf = (json, field) => {
  try {
    const value = JSON.parse(json);
    return typeof value === 'string' ? value : value[field || 'message'] ?? json;
  } catch {
    return json;
  }
};

export const showPayloads = root => {
  if (hasCodec) showDecoded(root);
  for (const span of root.querySelectorAll(':is([data-json], [data-copy], [data-payload]):not([data-exact])')) {
    const isJson = span.dataset.json !== undefined;
    // For a payload that is not JSON, the copy button copies the data as Base64.
    span.dataset.exact = span.dataset.payload ? JSON.parse(span.dataset.payload).data ?? '' : span.textContent;
    const asText = span.closest('[data-text]');
    if (isJson) span.textContent = asText ? textOf(span.textContent, asText.dataset.text) : readable(indented(span.textContent));
    if (span.nextElementSibling?.matches('.copy') || asText) continue;
    span.after(element('button', {type: 'button', className: 'copy', ariaLabel: 'Copy', title: 'Copy'}));
  }
};

// Returns HTML with its payloads decoded, for messages that are then shown as plain text.
export const withDecodedPayloads = async html => {
  const page = parse(html);
  const keys = hasCodec ? [...page.querySelectorAll('[data-payload]')].map(span => span.dataset.payload) : [];
  if (!keys.length) return html;
  await askCodec(keys);
  showPayloads(page);
  return page.body.innerHTML;
};

const copy = async text => {
  if (navigator.clipboard) return navigator.clipboard.writeText(text);
  // Browsers offer the Clipboard API only over HTTPS or on localhost, so fall back to execCommand.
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
  // In forms that edit existing arguments, decode those arguments at the codec server and fill in the input field.
  for (const earlier of hasCodec ? document.querySelectorAll('[data-arguments]') : []) {
    const area = earlier.querySelector('textarea');
    decode(JSON.parse(earlier.dataset.arguments).payloads).then(texts => {
      if (!area.value && !texts.includes(undefined)) area.defaultValue = texts.join('\n').replaceAll('\r', '');
    }, error => { area.placeholder += `. ${error.message}`; });
  }
};
