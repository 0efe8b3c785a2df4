// Protects dialogs from live updates. When a dialog is opened, it moves out of the page's content into a container that
// updates do not touch, so an update cannot change it while the user types.
import {addRefusal} from './messages.js';
import {element, load} from './server.js';

const held = document.body.appendChild(element('div', {id: 'dialogs'}));
// The server's latest markup for each dialog that was moved out of the page, by element id.
const latest = new Map();
// Dialogs that the user has typed in or submitted. They are not replaced by newer markup.
const used = new WeakSet();

export const markUsed = dialog => used.add(dialog);

// Resets and closes a dialog after its change has succeeded.
export const finish = dialog => {
  used.delete(dialog);
  dialog.querySelector('form').reset();
  if (dialog.isConnected) dialog.hidePopover();
};

// Removes from a freshly loaded page the dialogs that were already moved out, and remembers their new markup.
export const withoutHeldDialogs = page => {
  for (const {id} of held.children) {
    const version = page.getElementById(id);
    if (version) latest.set(id, version.parentNode.removeChild(version));
  }
};

// A dialog with an outdated conflict token would be refused for ever.
const token = dialog => dialog.querySelector('input[name=token]')?.value;

const hold = dialog => {
  // A dialog inside a form stays where it is, because its fields belong to that form.
  if (!dialog?.closest('main, #dialogs') || dialog.closest('form') || dialog.matches(':popover-open')) return;
  if (dialog.parentNode !== held) held.append(dialog);
  else if (!latest.has(dialog.id)) return;
  else if (!used.has(dialog) || token(dialog) !== token(latest.get(dialog.id))) dialog.replaceWith(document.importNode(latest.get(dialog.id), true));
};

// Shows the confirmation question of a loaded page as a dialog on the current page.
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
    // Pressing Enter in a field submits the form, so a dialog for a destructive change does not focus a field.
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
