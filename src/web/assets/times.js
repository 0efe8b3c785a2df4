// Shows times in the format that the user has chosen: local time, UTC, or relative ("5 minutes ago").
const MODES = ['local', 'age', 'UTC'];
const UNITS = [['day', 86400], ['hour', 3600], ['minute', 60], ['second', 1]];
const age = new Intl.RelativeTimeFormat('en', {numeric: 'auto'});
let mode = localStorage.getItem('times') ?? 'local';

// Formats a time with its UTC offset, so that users can paste it into queries and forms.
const digits = (date, isUtc) => {
  const offset = isUtc ? 0 : -date.getTimezoneOffset();
  const [hours, minutes] = [Math.trunc(Math.abs(offset) / 60), Math.abs(offset) % 60];
  const zone = offset ? `${offset < 0 ? '-' : '+'}${hours}${minutes ? `:${minutes}` : ''}` : '';
  return `${date.toLocaleString('sv-SE', {timeZone: isUtc ? 'UTC' : undefined})} UTC${zone}`;
};

// Formats a time in the chosen mode. `word` is the preposition before it: at, since or until.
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

// Sets an element's text only if it has changed, because replacing the text node would clear the user's selection.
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
