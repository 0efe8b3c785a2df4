// Loads parts of a page separately from the page itself: a workflow's current details and handler names, which need a
// query to a worker, and the preview of a schedule's next starts while it is edited.
import {decode, hasCodec} from './codec.js';
import {element, load} from './server.js';
import {showTimes} from './times.js';

const DETAILS_INTERVAL = 15_000;
const TYPING_PAUSE = 250;
const TIME_FIELDS = ['schedule', 'cron', 'intervals', 'zone', 'start', 'end', 'jitter'];

// Parses the result of a workflow's metadata query, decoding it first if necessary.
const metadataOf = async ({dataset: {payload}, textContent}) => JSON.parse(payload && hasCodec ? (await decode([JSON.parse(payload)]))[0] : textContent);

const showDetails = async place => {
  const page = document.hidden ? undefined : await load(place.dataset.load).catch(() => undefined);
  const encoded = hasCodec && page?.querySelector('.answer [data-payload]');
  if (encoded) {
    // The server renders Markdown, but cannot read these details, so they are shown as plain text.
    const {currentDetails, current_details: details = currentDetails} = await metadataOf(encoded).catch(() => ({}));
    if (details) page.body.append(element('h2', {}, 'Current details'), element('pre', {tabIndex: 0}, details));
  }
  page?.querySelector('.answer').remove();
  if (page && place.innerHTML !== page.body.innerHTML) place.replaceChildren(...page.body.childNodes);
  // Keep polling only if the workflow has current details, or if the query was skipped because the tab is hidden.
  if (document.hidden || place.hasChildNodes()) setTimeout(showDetails, DETAILS_INTERVAL, place);
};

// Shows a button for each signal, update or query handler of the workflow. A click fills in the form's name field.
const showNames = async place => {
  const {names: kind, namesFrom} = place.dataset;
  const field = place.closest('form').querySelector('[name=name]');
  try {
    const {definition = {}} = await metadataOf((await load(namesFrom)).querySelector('.answer span'));
    const own = (definition[`${kind}Definitions`] ?? definition[`${kind}_definitions`] ?? []).filter(({name}) => name && !name.startsWith('__'));
    const choose = name => () => {
      field.value = name;
      field.dispatchEvent(new Event('input', {bubbles: true}));
    };
    place.replaceChildren(...own.map(({name, description = ''}) => element('button', {type: 'button', textContent: name, title: description, onclick: choose(name)})));
    if (!own.length) place.textContent = `The workflow names no ${kind} handlers.`;
  } catch (error) {
    place.textContent = `Its ${kind} handlers are not known. ${error.message}`;
  }
};

const previewSchedule = form => {
  const place = document.getElementById('preview');
  let timer;
  let newest = 0;
  const preview = async () => {
    const own = ++newest;
    const body = new URLSearchParams([...new FormData(form)].filter(([name]) => TIME_FIELDS.includes(name.replace(/_was$/, ''))));
    const content = await load(form.dataset.preview, {method: 'POST', body}).then(page => [...page.body.childNodes], error => [error.message]);
    if (own !== newest) return;
    place.replaceChildren(...content);
    place.hidden = false;
    showTimes(place);
  };
  form.addEventListener('input', ({target}) => {
    if (!TIME_FIELDS.includes(target.name)) return;
    clearTimeout(timer);
    timer = setTimeout(preview, TYPING_PAUSE);
  });
  preview();
};

export const loadFragments = () => {
  document.querySelectorAll('[data-load]').forEach(showDetails);
  document.querySelectorAll('[data-preview]').forEach(previewSchedule);
  document.querySelectorAll('[data-names]:not(.dialog *)').forEach(showNames);
  document.addEventListener('toggle', ({target, newState}) => {
    if (newState === 'open' && target.matches('.dialog')) target.querySelectorAll('[data-names]').forEach(showNames);
  }, true);
};
