// Keyboard shortcuts.
const GO = {e: 'attention', w: 'workflows', s: 'schedules', b: 'batches', a: 'activities', q: 'task-queues', n: 'settings'};
const HELP = [
  ['/', 'search'], ['j, k', 'next and previous row'], ['Enter', 'open the row'], ['x', 'select the row'],
  ['g e', 'needs attention'], ['g w', 'workflows'], ['g s', 'schedules'], ['g b', 'batch operations'], ['g q', 'task queues'], ['g c', 'cluster'],
  ['?', 'this help'],
];

const showHelp = () => {
  const help = document.createElement('div');
  help.id = 'help';
  help.className = 'dialog';
  help.popover = 'auto';
  const list = document.createElement('dl');
  for (const [keys, meaning] of HELP) {
    const [term, text] = [document.createElement('dt'), document.createElement('dd')];
    term.textContent = keys;
    text.textContent = meaning;
    list.append(term, text);
  }
  help.append(list);
  document.body.append(help);
  document.getElementById('keys').hidden = false;
};

const moveBy = step => {
  const rows = [...document.querySelectorAll('table.list tbody tr')];
  const now = rows.indexOf(document.activeElement?.closest('tr'));
  rows[Math.min(Math.max(now + step, 0), rows.length - 1)]?.querySelector('a')?.focus();
};

export const listenToKeys = () => {
  showHelp();
  let previous = '';
  document.addEventListener('keydown', event => {
    if (event.ctrlKey || event.metaKey || event.altKey || event.target.closest('input, textarea, select')) return;
    const {namespace, root} = document.body.dataset;
    const pair = previous + event.key;
    previous = event.key === 'g' ? 'g' : '';
    if (event.key === '/') document.querySelector('.search input')?.focus();
    else if (event.key === '?') document.getElementById('help').togglePopover();
    else if (pair === 'gc') location.assign(`${root}/cluster`);
    else if (pair[0] === 'g' && GO[pair[1]] && namespace) {
      location.assign(`${root}/namespaces/${encodeURIComponent(namespace).replaceAll('.', '%2E')}/${GO[pair[1]]}`);
    } else if (event.key === 'j') moveBy(1);
    else if (event.key === 'k') moveBy(-1);
    else if (event.key === 'x') document.activeElement?.closest('tr')?.querySelector('input[type=checkbox]')?.click();
    else return;
    event.preventDefault();
  });
};
