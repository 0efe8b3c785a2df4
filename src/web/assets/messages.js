// Shows success and error messages until the user dismisses them. Each message belongs to one page, and is kept in
// sessionStorage so that it survives navigation within the browser tab.
import {showPayloads} from './payloads.js';
import {element, parse} from './server.js';

const KEPT_MAX = 10;
const area = document.getElementById('messages');

const kept = () => JSON.parse(sessionStorage.getItem('messages') ?? '[]');

const keep = messages => {
  try {
    sessionStorage.setItem('messages', JSON.stringify(messages.slice(-KEPT_MAX)));
  } catch {
    // The message is too large for sessionStorage, so it is shown only until the user leaves the page.
  }
};

const draw = ({id, html, isRefusal}) => {
  const close = element('button', {type: 'button', className: 'dismiss', ariaLabel: 'Dismiss', textContent: '×'});
  const content = element('div', {}, ...parse(html).body.childNodes);
  const box = element('div', {className: isRefusal ? 'note' : 'notice', role: isRefusal ? 'alert' : 'status'}, content, close);
  close.onclick = () => {
    box.remove();
    keep(kept().filter(message => message.id !== id));
  };
  area.prepend(box);
  // More notices would cover the page's buttons.
  [...area.querySelectorAll('.notice .dismiss')].slice(3).forEach(older => older.click());
  showPayloads(box);
};

// Stores a message for the page at `path`, and shows it if that is the current page. `html` must already be escaped.
export const addNotice = (html, path, isRefusal = false) => {
  const message = {id: Math.random(), html, path, isRefusal};
  keep([...kept(), message]);
  if (path === location.pathname) draw(message);
};

export const addRefusal = text => addNotice(element('p', {textContent: text}).outerHTML, location.pathname, true);

// Shows a warning that live updates are failing, with `text` as the reason. Without `text`, removes the warning.
export const showStale = text => {
  const note = document.getElementById('stale');
  if (!text) note?.remove();
  else if (!note) area.append(element('p', {id: 'stale', className: 'note', role: 'status', textContent: text}));
  else if (note.textContent !== text) note.textContent = text;
};

export const showMessages = () => kept().filter(message => message.path === location.pathname).forEach(draw);
