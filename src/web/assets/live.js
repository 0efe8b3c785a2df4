// Asks for the page again and again, and takes over each new version without changing what the user is about to do.
import {withoutHeldDialogs} from './dialogs.js';
import {showStale} from './messages.js';
import {call, parse, refusal} from './server.js';

const RETRY = 2000;
// A button that has just come under the pointer takes no click for this long.
const SHIFT_GUARD = 800;
// Attributes that are the user's choice.
const CHOSEN = ['open', 'checked', 'selected', 'disabled', 'aria-busy'];

const main = document.getElementById('main');
let pointer = [-1, -1];
let version;
let timer;
let newest = 0;
let lastPause = 1000;
let prepare;

// Changes the children of `target` into those of `source`.
export const morph = (target, source) => Idiomorph.morph(target, [...source.childNodes], {
  morphStyle: 'innerHTML',
  callbacks: {
    beforeNodeMorphed: (old, fresh) => {
      if (old.dataset?.keep === undefined) return true;
      if (old.dataset.events) old.dataset.events = fresh.dataset.events;
      return false;
    },
    beforeAttributeUpdated: (name, node) => !CHOSEN.includes(name) && (name !== 'value' || node.matches('[type=hidden], [type=checkbox], button, progress')),
  },
});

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

// Returns the time after which to ask again.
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
  // A list stands still while rows are selected.
  if (answer.ok && !main.querySelector('[data-selection] tbody :checked')) {
    version = answer.headers.get('ETag');
    show(page);
  }
  return Number(answer.headers.get('Everstep-Pause') ?? RETRY);
};

// Gets the page now, and then regularly.
export const refresh = async () => {
  clearTimeout(timer);
  if (document.hidden) return;
  const own = ++newest;
  const pause = await update(() => own === newest).catch(() => {
    if (own === newest) showStale('No connection. What you see may be old.');
    return RETRY;
  });
  if (own !== newest) return;
  // One slow answer, as during an election, does not mean that the page is costly.
  timer = setTimeout(refresh, Math.min(pause, lastPause));
  lastPause = pause;
};

export const isLive = () => main.dataset.live !== undefined;

// `prepareAgain` does with each new version what was done with the first.
export const keepUpToDate = prepareAgain => {
  if (!isLive()) return;
  prepare = prepareAgain;
  document.addEventListener('pointermove', event => { pointer = [event.clientX, event.clientY]; });
  document.addEventListener('visibilitychange', refresh);
  timer = setTimeout(refresh, 1000);
};
