// Autocompletes visibility queries in the search field: attributes, operators, values, AND and OR.
const STATUSES = ['Running', 'Completed', 'Failed', 'Canceled', 'Terminated', 'ContinuedAsNew', 'TimedOut', 'Paused'];
// Operators for each search attribute type, by its IndexedValueType number: text, keyword, integer, float, bool, time,
// keyword list.
const OPERATORS = {
  1: ['='], 2: ['=', '!=', 'STARTS_WITH', 'CONTAINS', 'IN ('], 3: ['=', '!=', '>', '<'], 4: ['=', '!=', '>', '<'],
  5: ['='], 6: ['>', '<', 'BETWEEN'], 7: ['=', 'IN ('],
};
const TOKENS = /'(?:[^'\\]|\\.)*'?|[()]|[<>=!]+|[^\s()<>=!']+/g;

const suggestions = (text, attributes) => {
  const isWithin = /\S$/.test(text);
  const tokens = text.match(TOKENS) ?? [];
  const begun = isWithin ? tokens.pop() : '';
  const [before, last] = [tokens.at(-2), tokens.at(-1)];
  let options;
  if (!last || /^(and|or|not|\()$/i.test(last)) options = [...attributes.keys()];
  else if (attributes.has(last)) options = OPERATORS[attributes.get(last)] ?? ['='];
  else if (before === 'ExecutionStatus') options = STATUSES.map(status => `'${status}'`);
  else if (/^['\d]|^(true|false)$|^\)$/i.test(last)) options = ['AND', 'OR'];
  else options = [];
  const wanted = begun.toLowerCase().replace(/^'/, '');
  const fits = option => option.toLowerCase().replace(/^'/, '').startsWith(wanted) && option !== begun;
  return {begun, options: options.filter(fits).slice(0, 10)};
};

export const completeQueries = () => {
  const input = document.getElementById('query');
  if (!input) return;
  const attributes = new Map(input.dataset.attributes.split(' ').filter(Boolean).map(pair => pair.split(':')));
  const list = document.createElement('ul');
  Object.assign(list, {id: 'completions', className: 'completions', hidden: true});
  list.setAttribute('role', 'listbox');
  list.setAttribute('aria-label', 'Completions');
  input.after(list);
  input.setAttribute('role', 'combobox');
  input.setAttribute('aria-controls', list.id);
  input.setAttribute('aria-expanded', 'false');
  let chosen = -1;

  const show = options => {
    chosen = -1;
    list.replaceChildren(...options.map((option, at) => {
      const item = document.createElement('li');
      item.id = `completion-${at}`;
      item.setAttribute('role', 'option');
      item.textContent = option;
      return item;
    }));
    list.hidden = options.length === 0;
    input.setAttribute('aria-expanded', String(!list.hidden));
    input.removeAttribute('aria-activedescendant');
  };
  const update = () => {
    const text = input.value.slice(0, input.selectionStart);
    // Suggest nothing for an empty field. Plain search text gets suggestions only if it begins like an attribute name.
    show(text ? suggestions(text, attributes).options : []);
  };
  const take = option => {
    const at = input.selectionStart;
    const {begun} = suggestions(input.value.slice(0, at), attributes);
    const start = input.value.slice(0, at - begun.length) + option + (option.endsWith('(') ? '' : ' ');
    input.value = start + input.value.slice(at);
    input.setSelectionRange(start.length, start.length);
    update();
  };
  const choose = step => {
    const items = [...list.children];
    items[chosen]?.removeAttribute('aria-selected');
    chosen = (chosen + step + items.length) % items.length;
    items[chosen].setAttribute('aria-selected', 'true');
    input.setAttribute('aria-activedescendant', items[chosen].id);
  };

  input.addEventListener('input', update);
  input.addEventListener('blur', () => show([]));
  input.addEventListener('keydown', event => {
    if (list.hidden) return;
    if (event.key === 'ArrowDown') choose(1);
    else if (event.key === 'ArrowUp') choose(chosen < 0 ? 0 : -1);
    else if ((event.key === 'Enter' || event.key === 'Tab') && chosen >= 0) take(list.children[chosen].textContent);
    else if (event.key === 'Escape') show([]);
    else return;
    event.preventDefault();
  });
  list.addEventListener('mousedown', event => {
    event.preventDefault();
    if (event.target.matches('li')) take(event.target.textContent);
  });
};
