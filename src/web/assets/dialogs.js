// Keeps dialogs out of the reach of live updates: one that has been opened moves from the page's content to a place of its own.
import {addRefusal} from './messages.js';
import {element, load} from './server.js';

const held = document.body.appendChild(element('div', {id: 'dialogs'}));
// The server's latest version of each dialog that has moved.
const latest = new Map();
// Dialogs in which something has been entered or sent.
const used = new WeakSet();

export const markUsed = dialog => used.add(dialog);

// Closes the dialog of a change that is done.
export const finish = dialog => {
  used.delete(dialog);
  dialog.querySelector('form').reset();
  if (dialog.isConnected) dialog.hidePopover();
};

// Takes the dialogs that have moved out of a new version of the page.
export const withoutHeldDialogs = page => {
  for (const {id} of held.children) {
    const version = page.getElementById(id);
    if (version) latest.set(id, version.parentNode.removeChild(version));
  }
};

const hold = dialog => {
  // The fields of a dialog within a form belong to that form.
  if (!dialog?.closest('main, #dialogs') || dialog.closest('form') || dialog.matches(':popover-open')) return;
  if (dialog.parentNode !== held) held.append(dialog);
  else if (!used.has(dialog) && latest.has(dialog.id)) dialog.replaceWith(document.importNode(latest.get(dialog.id), true));
};

// Shows the question on a page as a dialog.
export const ask = page => {
  const question = page.querySelector('.question');
  const dialog = element('div', {id: 'question', className: 'dialog', popover: 'auto', role: 'dialog', ariaLabel: question.ariaLabel});
  dialog.append(element('h2', {textContent: question.ariaLabel}), ...[...question.children].slice(1));
  const close = element('button', {type: 'button', textContent: 'Close', onclick: () => dialog.hidePopover()});
  (dialog.querySelector('.buttons') ?? dialog.appendChild(element('p', {className: 'buttons'}))).append(close);
  document.getElementById('question')?.remove();
  held.append(dialog);
  dialog.showPopover();
};

export const listenToDialogs = () => {
  document.addEventListener('input', event => used.add(event.target.closest('.dialog') ?? event.target));
  document.addEventListener('toggle', ({target, newState}) => {
    if (newState !== 'open' || !target.matches('.dialog') || target.contains(document.activeElement)) return;
    // Enter in a field would send the form, so a drastic one does not begin there.
    target.tabIndex = -1;
    (!target.querySelector('.drastic') && target.querySelector('input:not([type=hidden]), textarea') || target).focus();
  }, true);
  document.addEventListener('click', async event => {
    for (const menu of document.querySelectorAll('.menu[open]')) {
      if (!menu.firstElementChild.contains(event.target)) menu.open = false;
    }
    hold(event.target.closest('[popovertarget]')?.popoverTargetElement);
    const link = event.target.closest('a[data-dialog]');
    if (!link || event.ctrlKey || event.metaKey || event.shiftKey) return;
    event.preventDefault();
    link.ariaBusy = 'true';
    await load(link.href).then(ask, error => addRefusal(error.message));
    link.ariaBusy = null;
  });
};
