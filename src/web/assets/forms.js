// Submits forms in the background and shows errors next to the form, so that the user's input is not lost.
//
// A change that got no response may still have been applied, and the user is likely to submit it again. To make that
// retry idempotent, each change gets a request id, which stays in sessionStorage under a hash of the form's address and
// fields until the outcome is known. Submitting the same change again reuses the id, even after a reload, and the
// server applies the change only once.
import {encodeInput} from './codec.js';
import {ask, finish, markUsed} from './dialogs.js';
import {isLive, refresh} from './live.js';
import {addNotice, addRefusal} from './messages.js';
import {withDecodedPayloads} from './payloads.js';
import {call, element, parse, refusal} from './server.js';

// HTTP statuses which prove that a change was not applied, neither by this attempt nor by an earlier one.
const REFUSED = [400, 404, 409];
// For this long after a change got no response, submitting the same change counts as a retry.
const REPEAT_TIME = 15 * 60_000;
const ONCE = 'The change may have happened. Sending it again as it is does not repeat it.';

const sending = new Set();
// The form fields of each unanswered change's first attempt, which retries send again.
const firstSent = new Map();

const newId = () => [...crypto.getRandomValues(new Uint8Array(16))].map(byte => byte.toString(16).padStart(2, '0')).join('');

// FNV-1a hash. Storage keys are hashed so that sessionStorage does not hold the user's input.
const hash = text => [...text].reduce((sum, sign) => BigInt.asUintN(64, (sum ^ BigInt(sign.codePointAt(0))) * 0x100000001b3n), 0xcbf29ce484222325n);

// Fields whose values differ each time the server renders the same form. They do not identify a change.
const PASSING = ['request_id', 'attempt', 'until', 'count'];

// Returns the storage key that identifies a change. The key of a signal or update leaves out the run id, so it is the
// same for every run of the workflow.
const nameOf = (action, fields) => {
  const target = action.replace(/[^/]+(?=\/change\/(signal|update)$)/, '');
  return `change-${hash(target + JSON.stringify([...fields].filter(([name]) => !PASSING.includes(name))))}`;
};

// Returns the request id, URL and time of a recent attempt at this change that got no response, if there is one.
const unanswered = name => {
  const earlier = JSON.parse(sessionStorage.getItem(name));
  return earlier && Date.now() - earlier.time < REPEAT_TIME ? earlier : undefined;
};

// Returns the URL and the fields to submit. A retry reuses the first attempt's request id and URL, even after a reload.
const withRequestId = (name, action, fields) => {
  const earlier = unanswered(name);
  const sent = earlier && firstSent.get(name) || fields;
  const attempt = {id: earlier?.id ?? newId(), action: earlier?.action ?? action, time: Date.now()};
  sent.set('request_id', attempt.id);
  if (earlier) sent.set('repeated', 'true');
  sessionStorage.setItem(name, JSON.stringify(attempt));
  firstSent.set(name, sent);
  return [attempt.action, sent];
};

// Asks the user whether a submission is a retry or a new change. Only the user knows that if another change has
// succeeded since the unanswered attempt, or if that attempt went to another run. Returns true if it has asked.
const askIfNew = (form, name, submitter) => {
  const earlier = unanswered(name);
  if (!earlier || earlier.isMeant || earlier.action === form.getAttribute('action') && earlier.time >= Number(sessionStorage.getItem('last-done'))) return false;
  const choice = (textContent, decide) => element('button', {type: 'button', textContent, onclick: () => {
    decide();
    form.requestSubmit(submitter);
  }});
  const again = choice('Try that one again', () => sessionStorage.setItem(name, JSON.stringify({...earlier, isMeant: true})));
  const text = 'Nothing was sent. The same change got no answer earlier, and may have happened.\n';
  form.append(element('p', {className: 'note refusal', role: 'alert'}, text, again, ' ', choice('Make it a new change', () => forget(name))));
  return true;
};

const forget = name => {
  sessionStorage.removeItem(name);
  firstSent.delete(name);
};

const refuse = (form, text) => {
  const dialog = form.closest('.dialog');
  if (dialog ? !dialog.matches(':popover-open') : !form.matches('.fields')) return addRefusal(text);
  const note = form.appendChild(element('p', {className: 'note refusal', role: 'alert', textContent: text}));
  note.scrollIntoView({block: 'nearest'});
};

const showDone = (form, {notice, to}, isRepeated) => {
  const target = new URL(to, location.href);
  sessionStorage.setItem('last-done', Date.now());
  addNotice(notice + (isRepeated ? '<p class="soft">It was sent more than once, and has happened once.</p>' : ''), target.pathname);
  if (form.closest('.dialog')) finish(form.closest('.dialog'));
  else if (form.matches('.inline')) form.reset();
  document.querySelectorAll('[data-selection] :checked').forEach(box => { box.checked = false; });
  countSelected();
  if (target.pathname + target.search !== location.pathname + location.search || !isLive()) return leave(target);
  return refresh();
};

// Navigates to a URL. The promise never resolves, so the form stays disabled until the next page has loaded.
const leave = url => new Promise(() => location.assign(url));

const send = async (form, submitter, fields, prepare) => {
  const action = form.getAttribute('action');
  const name = nameOf(action, fields);
  const isChange = fields.has('request_id');
  // Pausing and resuming only set a state and are safe to repeat, so the server does not deduplicate them.
  const isState = /pause/.test(fields.get('change') ?? action.split('/').at(-1));
  if (isChange && !isState && !form.matches('.inline') && askIfNew(form, name, submitter)) return;
  try {
    await encodeInput(form, fields);
  } catch (error) {
    return refuse(form, error.message);
  }
  const [address, body] = isChange ? withRequestId(name, action, fields) : [action, fields];
  let answer, text;
  try {
    answer = await call(address, {method: 'POST', body});
    text = await answer.text();
  } catch {
    return refuse(form, `The server does not answer. ${isChange ? ONCE : ''}`);
  }
  const isDone = answer.ok && answer.headers.get('Content-Type') === 'application/json';
  if (isDone || REFUSED.includes(answer.status) || answer.status < 500 && !body.has('repeated')) forget(name);
  if (isDone) return showDone(form, JSON.parse(text), body.has('repeated') && !isState);
  if (answer.redirected) {
    if (form.id === 'log-out') sessionStorage.clear();
    return leave(answer.url);
  }
  if (!answer.ok) return refuse(form, `${refusal(answer, await withDecodedPayloads(text))} ${isChange && answer.status >= 500 ? ONCE : ''}`);
  const page = parse(text);
  prepare(page);
  if (page.querySelector('.question')) return ask(page);
  document.getElementById(form.dataset.answer).replaceWith(page.getElementById(form.dataset.answer));
};

const ROW_BOXES = '[data-selection] tbody [type=checkbox]';

// Shows how many rows are selected, and keeps their values for Back and for a reload.
const countSelected = () => {
  const ticked = [...document.querySelectorAll(`${ROW_BOXES}:checked`)].map(box => box.value);
  if (`${ticked}` !== `${history.state?.ticked ?? ''}`) history.replaceState({...history.state, ticked}, '');
  for (const form of document.querySelectorAll('[data-selection]')) {
    const [boxes, checked] = ['', ':checked'].map(state => form.querySelectorAll(`tbody [type=checkbox]${state}`).length);
    const [all, text] = ['[data-all]', '[data-selected]'].map(selector => form.querySelector(selector));
    if (!all) continue;
    Object.assign(all, {checked: checked === boxes, indeterminate: checked > 0 && checked < boxes});
    text.textContent = checked ? `${checked} selected; the list stands still` : text.dataset.selected;
  }
};

const submit = async (event, prepare) => {
  const form = event.target;
  for (const joined of form.querySelectorAll('[data-join]')) {
    joined.value = [...form.querySelectorAll(`[data-part="${joined.dataset.join}"]:checked`)].map(part => part.value).join(',');
  }
  if (form.getAttribute('method') !== 'post') return;
  event.preventDefault();
  // Identify the form by its id, because a live update may replace its element while the request is in flight.
  const key = form.getAttribute('id') ?? form;
  if (sending.has(key)) return;
  const fields = new URLSearchParams(new FormData(form, event.submitter));
  const button = event.submitter ?? form.querySelector('button');
  sending.add(key);
  markUsed(form.closest('.dialog') ?? form);
  form.querySelector('.refusal')?.remove();
  const showSending = isSending => {
    Object.assign(button, {disabled: isSending, ariaBusy: isSending ? 'true' : null});
    // Lock the fields while sending, because text typed meanwhile would be lost when the response arrives.
    form.querySelectorAll('input, textarea').forEach(field => { field.readOnly = isSending; });
  };
  showSending(true);
  try {
    await send(form, event.submitter, fields, prepare);
  } finally {
    sending.delete(key);
    showSending(false);
  }
};

export const listenToForms = prepare => {
  document.addEventListener('submit', event => submit(event, prepare));
  document.addEventListener('change', async ({target}) => {
    const {all, into, submits} = target.dataset;
    if (all) target.form.querySelectorAll(`input[name="${all}"]`).forEach(box => { box.checked = target.checked; });
    if (into) document.getElementById(into).value = await target.files[0]?.text() ?? '';
    if (submits !== undefined) target.form.requestSubmit();
    countSelected();
  });
  document.addEventListener('updated', countSelected);
  // Reload a page that comes from the back/forward cache: its form may still be disabled from the last submission.
  addEventListener('pageshow', event => event.persisted && location.reload());
  document.querySelectorAll(ROW_BOXES).forEach(box => { box.checked = history.state?.ticked?.includes(box.value) ?? false; });
  countSelected();
};
