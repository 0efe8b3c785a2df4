// Calls the server, and explains its refusals.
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

// Returns why a request was not successful. `text` is the body of the answer.
export const refusal = (answer, text) => {
  const notes = [...parse(text).querySelectorAll('main#main > .note')].map(note => note.textContent);
  if (notes.length) return notes.join('\n');
  if (answer.status === 413) return 'This is too large for the server, or for a proxy in front of it.';
  if (answer.headers.get('Content-Type')?.startsWith('text/plain') && text) return text.slice(0, 500);
  if (answer.status === 502 || answer.status === 504) return `The proxy got no answer from Everstep (${answer.status}).`;
  return `A proxy in front of Everstep answered ${answer.status} ${answer.statusText}`.trim() + '.';
};

// Returns a page, or throws an error that says why there is none.
export const load = async (url, options) => {
  const fail = () => { throw new Error('The server does not answer.'); };
  const answer = await call(url, options).catch(fail);
  const text = await answer.text().catch(fail);
  if (!answer.ok) throw new Error(refusal(answer, text));
  return parse(text);
};
