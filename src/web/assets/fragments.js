// Adds what takes too long for a page: what a worker says about a workflow, and the next starts of a schedule that is being edited.
import {decode, hasCodec} from './codec.js';
import {element, load} from './server.js';
import {showTimes} from './times.js';

const DETAILS_INTERVAL = 15_000;
const TYPING_PAUSE = 250;
const TIME_FIELDS = ['schedule', 'cron', 'intervals', 'zone', 'start', 'end', 'jitter'];

const showDetails = async place => {
  const page = document.hidden ? undefined : await load(place.dataset.load).catch(() => undefined);
  page?.querySelector('.answer').remove();
  if (page && place.innerHTML !== page.body.innerHTML) place.replaceChildren(...page.body.childNodes);
  // Workflows without current details are not asked again.
  if (document.hidden || place.hasChildNodes()) setTimeout(showDetails, DETAILS_INTERVAL, place);
};

// Offers the signals, updates or queries that a workflow has.
const showNames = async place => {
  const {names: kind, namesFrom} = place.dataset;
  const field = place.closest('form').querySelector('[name=name]');
  try {
    const answer = (await load(namesFrom)).querySelector('.answer span');
    const {payload} = answer.dataset;
    const {definition = {}} = JSON.parse(payload && hasCodec ? (await decode([JSON.parse(payload)]))[0] : answer.textContent);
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
