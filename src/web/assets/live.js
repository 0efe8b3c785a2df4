// Keeps a page up to date: polls its URL and merges each new version into the DOM, without disturbing the user's input,
// selections or next click.
import {withoutHeldDialogs} from './dialogs.js';
import {showStale} from './messages.js';
import {call, parse, refusal} from './server.js';

const RETRY = 2000;
// If an update moves another button under the pointer, that button is disabled for this many milliseconds, to prevent
// an unintended click.
const SHIFT_GUARD = 800;
// Attributes that hold the state of the user's interaction. Live updates leave them alone.
const CHOSEN = ['open', 'disabled', 'aria-busy'];
// Attributes that hold a field's content. They follow the server until the user edits the field.
const CONTENT = ['value', 'checked', 'selected'];

const main = document.getElementById('main');
let pointer = [-1, -1];
let version;
let timer;
let newest = 0;
let lastPause = 1000;
let prepare;

const isEdited = field => field.options ? [...field.options].some(option => option.defaultSelected && !option.selected) :
  field.type === 'checkbox' ? field.checked !== field.defaultChecked : field.value !== field.defaultValue;

// Updates the children of `target` in place to match the children of `source`.
export const morph = (target, source) => {
  const edited = new Set([...target.querySelectorAll('input, select, textarea')].filter(isEdited));
  Idiomorph.morph(target, [...source.childNodes], {
    morphStyle: 'innerHTML',
    callbacks: {
      beforeNodeMorphed: (old, fresh) => {
        if (old.dataset?.keep === undefined) return true;
        if (old.dataset.events) old.dataset.events = fresh.dataset.events;
        return false;
      },
      beforeAttributeUpdated: (name, node) => !CHOSEN.includes(name) && !(CONTENT.includes(name) && edited.has(node.closest('select') ?? node)),
    },
  });
};

const buttonAtPointer = () => document.elementFromPoint(...pointer)?.closest('main form button');

const show = page => {
  const before = buttonAtPointer();
  withoutHeldDialogs(page);
  prepare(page);
  morph(main, page.getElementById('main'));
  document.dispatchEvent(new Event('updated'));
  const after = buttonAtPointer();
  if (after && after !== before && !after.disabled) {
    after.disabled = true;
    setTimeout(() => { after.disabled = false; }, SHIFT_GUARD);
  }
};

const showHealth = page => {
  const [old, fresh] = [document, page].map(root => root.getElementById('health'));
  if (fresh && !old.isEqualNode(fresh)) old.replaceWith(fresh);
};

// Fetches the page once and shows it. Returns the delay in milliseconds before the next fetch.
const update = async isNewest => {
  const answer = await call(location.href, {headers: version ? {'If-None-Match': version} : {}});
  const text = await answer.text();
  if (!isNewest()) return RETRY;
  const page = parse(text);
  showHealth(page);
  if (answer.status !== 304 && !(answer.ok && page.querySelector('main[data-live]'))) {
    version = undefined;
    showStale(`What you see may be old. ${refusal(answer, text)}`);
    return RETRY;
  }
  showStale();
  // Do not update a list while the user has rows selected.
  if (answer.ok && !main.querySelector('[data-selection] tbody :checked')) {
    version = answer.headers.get('ETag');
    show(page);
  }
  return Number(answer.headers.get('Everstep-Pause') ?? RETRY);
};

// Fetches the page at once, and schedules the next fetch.
export const refresh = async () => {
  clearTimeout(timer);
  if (document.hidden) return;
  const own = ++newest;
  const pause = await update(() => own === newest).catch(() => {
    if (own === newest) showStale('No connection. What you see may be old.');
    return RETRY;
  });
  if (own !== newest) return;
  // Use the shorter of the last two delays: a single slow response, as during a leader election, does not mean that the
  // page is expensive.
  timer = setTimeout(refresh, Math.min(pause, lastPause));
  lastPause = pause;
};

export const isLive = () => main.dataset.live !== undefined;

// Starts live updates. `prepareAgain` is called on each new version of the page before it is shown.
export const keepUpToDate = prepareAgain => {
  if (!isLive()) return;
  prepare = prepareAgain;
  document.addEventListener('pointermove', event => { pointer = [event.clientX, event.clientY]; });
  document.addEventListener('visibilitychange', refresh);
  timer = setTimeout(refresh, 1000);
};
