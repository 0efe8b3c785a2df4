// Sends HTTP requests to Everstep, and turns error responses into messages for the user.
const TIMEOUT = 30_000;

export const call = (url, options = {}) => fetch(url, {
  ...options,
  headers: {'X-Requested-With': 'everstep', ...options.headers},
  signal: AbortSignal.timeout(TIMEOUT),
});

export const parse = html => new DOMParser().parseFromString(html, 'text/html');

export const element = (tag, properties, ...children) => {
  const made = Object.assign(document.createElement(tag), properties);
  made.append(...children);
  return made;
};

// Returns an error message for a failed response from Everstep or a proxy. `text` is the response body.
export const refusal = (answer, text) => {
  const notes = [...parse(text).querySelectorAll('main#main > .note')].map(note => note.textContent);
  if (notes.length) return notes.join('\n');
  if (answer.status === 413) return 'This is too large for the server, or for a proxy in front of it.';
  if (answer.headers.get('Content-Type')?.startsWith('text/plain') && text) return text.slice(0, 500);
  if (answer.status === 502 || answer.status === 504) return `The proxy got no answer from Everstep (${answer.status}).`;
  return `A proxy in front of Everstep answered ${answer.status} ${answer.statusText}`.trim() + '.';
};

// Fetches and parses a page. On failure, throws an error with a message for the user.
export const load = async (url, options) => {
  const fail = () => { throw new Error('The server does not answer.'); };
  const answer = await call(url, options).catch(fail);
  const text = await answer.text().catch(fail);
  if (!answer.ok) throw new Error(refusal(answer, text));
  return parse(text);
};
