// Entry point of the web UI's JavaScript. It only adds convenience: the pages also work without it.
import {listenToDialogs} from './dialogs.js';
import {listenToForms} from './forms.js';
import {loadFragments} from './fragments.js';
import {showHistory} from './history.js';
import {listenToKeys} from './keys.js';
import {keepUpToDate} from './live.js';
import {showMessages} from './messages.js';
import {listenToPayloads, showPayloads} from './payloads.js';
import {completeQueries} from './query.js';
import {keepTimes, showTimes} from './times.js';

// Formats the times and payloads in markup from the server. All markup passes through here before it is shown.
const prepare = root => {
  showTimes(root);
  showPayloads(root);
};

const theme = document.getElementById('theme');
theme.hidden = false;
theme.addEventListener('click', () => {
  const isDark = getComputedStyle(document.documentElement).colorScheme === 'dark' ||
    !document.documentElement.dataset.theme && matchMedia('(prefers-color-scheme: dark)').matches;
  const next = isDark ? 'light' : 'dark';
  document.documentElement.dataset.theme = next;
  document.cookie = `everstep-theme=${next}; Path=${document.body.dataset.root || '/'}; SameSite=Strict; Max-Age=31536000`;
});

for (const tabs of document.querySelectorAll('.tabs')) {
  tabs.scrollLeft = (tabs.querySelector('[aria-current]')?.offsetLeft ?? 0) - tabs.clientWidth / 2;
}

prepare(document);
keepTimes();
showMessages();
showHistory(prepare);
listenToDialogs();
listenToForms(prepare);
listenToPayloads();
listenToKeys();
completeQueries();
loadFragments();
keepUpToDate(prepare);
