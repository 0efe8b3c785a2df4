// Shows times as the user likes: in their zone, in UTC, or as an age.
const MODES = ['local', 'age', 'UTC'];
const UNITS = [['day', 86400], ['hour', 3600], ['minute', 60], ['second', 1]];
const age = new Intl.RelativeTimeFormat('en', {numeric: 'auto'});
let mode = localStorage.getItem('times') ?? 'local';

// Writes a time with its zone, in a form that queries and forms accept.
const digits = (date, isUtc) => {
  const offset = isUtc ? 0 : -date.getTimezoneOffset();
  const [hours, minutes] = [Math.trunc(Math.abs(offset) / 60), Math.abs(offset) % 60];
  const zone = offset ? `${offset < 0 ? '-' : '+'}${hours}${minutes ? `:${minutes}` : ''}` : '';
  return `${date.toLocaleString('sv-SE', {timeZone: isUtc ? 'UTC' : undefined})} UTC${zone}`;
};

// `word` stands before the time: at, since or until.
const format = (date, word = '') => {
  if (mode !== 'age') return `${word} ${digits(date, mode === 'UTC')}`.trim();
  const seconds = Math.round((date - Date.now()) / 1000);
  if (word === 'since') return `for ${duration(Math.max(0, -seconds))}`;
  if (word === 'until') return `for another ${duration(Math.max(0, seconds))}`;
  const [unit, length] = UNITS.find(([, length]) => Math.abs(seconds) >= length) ?? UNITS.at(-1);
  return age.format(Math.trunc(seconds / length), unit);
};

const duration = seconds => {
  const [unit, length] = UNITS.find(([, length]) => seconds >= length) ?? UNITS.at(-1);
  const next = UNITS[UNITS.findIndex(([name]) => name === unit) + 1];
  const rest = next ? Math.trunc(seconds % length / next[1]) : 0;
  const short = {day: 'd', hour: 'h', minute: 'min', second: 's'};
  return `${Math.trunc(seconds / length)} ${short[unit]}${rest ? ` ${rest} ${short[next[0]]}` : ''}`;
};

// An unchanged text keeps its node, and so stays selected.
const setText = (element, text) => {
  if (element.textContent !== text) element.textContent = text;
};

export const showTimes = root => {
  for (const element of root.querySelectorAll('time[datetime]')) {
    const date = new Date(element.dateTime);
    setText(element, format(date, element.dataset.word));
    element.title = digits(date, mode !== 'UTC');
  }
  for (const element of root.querySelectorAll('[data-since]')) {
    setText(element, duration(Math.max(0, (Date.now() - new Date(element.dataset.since)) / 1000)));
  }
};

export const keepTimes = () => {
  const button = document.getElementById('times');
  const name = () => setText(button, {local: 'Local time', age: 'Ages', UTC: 'UTC'}[mode]);
  name();
  button.hidden = false;
  button.onclick = () => {
    mode = MODES[(MODES.indexOf(mode) + 1) % MODES.length];
    localStorage.setItem('times', mode);
    name();
    showTimes(document);
  };
  setInterval(() => document.hidden || showTimes(document), 1000);
};
