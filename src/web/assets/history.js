// Shows a long history as one scrolling list. Chunks of events are loaded when they come into view, and unloaded when
// they are far from it.
import {morph} from './live.js';
import {load as loadPage} from './server.js';

const ROW = 29;
const LOADED_MAX = 12;
const MARGIN = '1500px';

let shown;

const addPieces = (list, until) => {
  const size = Number(list.dataset.piece);
  for (let from = list.children.length * size + 1; from <= until; from += size) {
    const piece = document.createElement('section');
    piece.dataset.from = from;
    piece.style.minHeight = `${Math.min(size, until - from + 1) * ROW}px`;
    list.append(piece);
  }
};

const drop = piece => {
  piece.style.minHeight = `${piece.offsetHeight}px`;
  piece.replaceChildren();
  delete piece.dataset.loaded;
};

const load = async (list, piece, prepare) => {
  if (piece.dataset.loaded) return;
  piece.dataset.loaded = Date.now();
  const url = new URL(list.dataset.src, location.href);
  url.searchParams.set('from', piece.dataset.from);
  const page = await loadPage(url).catch(() => undefined);
  if (!page) {
    delete piece.dataset.loaded;
    return;
  }
  prepare(page);
  morph(piece, page.body);
  piece.style.minHeight = '';
  const loaded = [...list.querySelectorAll('[data-loaded]')].sort((a, b) => a.dataset.loaded - b.dataset.loaded);
  const isFar = other => Math.abs(other.getBoundingClientRect().top) > 4 * innerHeight + other.offsetHeight;
  loaded.slice(0, -LOADED_MAX).filter(isFar).forEach(drop);
};

const showPieces = (list, prepare) => {
  const count = Number(list.dataset.events);
  if (!shown) {
    const first = [...list.childNodes];
    list.replaceChildren();
    addPieces(list, count);
    const from = Number(list.dataset.from);
    const piece = [...list.children].find(piece => Number(piece.dataset.from) === from);
    if (!piece) {
      list.replaceChildren(...first);
      return;
    }
    piece.append(...first);
    piece.dataset.loaded = Date.now();
    piece.style.minHeight = '';
    document.querySelector('nav.pages').hidden = true;
    const event = location.hash && document.getElementById(location.hash.slice(1));
    if (event) event.open = true;
    if (event || from > 1) (event || piece).scrollIntoView();
    const observer = new IntersectionObserver(entries => {
      entries.filter(entry => entry.isIntersecting).forEach(entry => load(list, entry.target, prepare));
    }, {rootMargin: MARGIN});
    shown = {count, observer};
    [...list.children].forEach(piece => observer.observe(piece));
  } else if (count > shown.count) {
    const last = list.lastElementChild;
    const known = list.children.length;
    shown.count = count;
    addPieces(list, count);
    [...list.children].slice(known).forEach(piece => shown.observer.observe(piece));
    if (last?.dataset.loaded) {
      delete last.dataset.loaded;
      load(list, last, prepare);
    }
  }
};

export const showHistory = prepare => {
  const list = document.getElementById('events');
  if (!list) return;
  showPieces(list, prepare);
  document.addEventListener('updated', () => showPieces(list, prepare));
};
