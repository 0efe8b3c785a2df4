// Sends forms, each change once, and shows a refusal beside them, so that nothing entered is lost.
import {encodeInput} from './codec.js';
import {ask, finish, markUsed} from './dialogs.js';
import {isLive, refresh} from './live.js';
import {addNotice, addRefusal} from './messages.js';
import {call, element, parse, refusal} from './server.js';

// After these answers a change is known not to have happened, also by an earlier try.
const REFUSED = [400, 404, 409];
// For this long, the same change counts as another try of one that got no answer.
const REPEAT_TIME = 15 * 60_000;
const ONCE = 'The change may have happened. Sending it again as it is does not repeat it.';

const sending = new Set();
// The fields with which unanswered changes were first sent.
const firstSent = new Map();

const newId = () => [...crypto.getRandomValues(new Uint8Array(16))].map(byte => byte.toString(16).padStart(2, '0')).join('');

// FNV-1a, so that the storage does not have what was entered.
const hash = text => [...text].reduce((sum, sign) => BigInt.asUintN(64, (sum ^ BigInt(sign.codePointAt(0))) * 0x100000001b3n), 0xcbf29ce484222325n);

// Fields that the server fills in anew each time it shows the same form.
const PASSING = ['request_id', 'attempt', 'until', 'count'];

// Returns the name of a change. A signal or an update is the same for every run of a workflow.
const nameOf = (action, fields) => {
  const target = action.replace(/[^/]+(?=\/change\/(signal|update)$)/, '');
  return `change-${hash(target + JSON.stringify([...fields].filter(([name]) => !PASSING.includes(name))))}`;
};

// Returns the first try of a change that has got no answer: its id, address and time.
const unanswered = name => {
  const earlier = JSON.parse(sessionStorage.getItem(name));
  return earlier && Date.now() - earlier.time < REPEAT_TIME ? earlier : undefined;
};

// Returns the address and the fields to send. Another try is like the first, also after the page was loaded again.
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

// After another change in between, or for another run, only the user knows whether this is another try or a new change. Returns true if it asks.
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
  if (target.pathname + target.search !== location.pathname + location.search || !isLive()) return leave(target);
  document.querySelectorAll('[data-selection] :checked').forEach(box => { box.checked = false; });
  countSelected();
  return refresh();
};

// Never ends, so that the form stays disabled until the next page is there.
const leave = url => new Promise(() => location.assign(url));

const send = async (form, submitter, fields, prepare) => {
  const action = form.getAttribute('action');
  const name = nameOf(action, fields);
  const isChange = fields.has('request_id');
  // Pausing and resuming only set a state, so the server does them each time.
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
  if (!answer.ok) return refuse(form, `${refusal(answer, text)} ${isChange && answer.status >= 500 ? ONCE : ''}`);
  const page = parse(text);
  prepare(page);
  if (page.querySelector('.question')) return ask(page);
  document.getElementById(form.dataset.answer).replaceWith(page.getElementById(form.dataset.answer));
};

// Shows how many rows are selected.
const countSelected = () => {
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
  // A live update may replace a form by an equal one.
  const key = form.getAttribute('id') ?? form;
  if (sending.has(key)) return;
  const fields = new URLSearchParams(new FormData(form, event.submitter));
  const button = event.submitter ?? form.querySelector('button');
  sending.add(key);
  markUsed(form.closest('.dialog') ?? form);
  form.querySelector('.refusal')?.remove();
  const showSending = isSending => {
    Object.assign(button, {disabled: isSending, ariaBusy: isSending ? 'true' : null});
    // Text that is entered meanwhile would be lost with the answer.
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
  // A page that the browser has kept may have a form that waits for the next page.
  addEventListener('pageshow', event => event.persisted && location.reload());
  countSelected();
};
