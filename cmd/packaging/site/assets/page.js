// The search box, the menu of a narrow window, and the copy buttons. Not a module: those do not load from file://.
/* global document, location, matchMedia, navigator, setTimeout, URLSearchParams, NodeFilter, Range, CSS, Highlight */
const MAX_RESULTS = 30;
const { search, matches, excerpt } = globalThis.manualSearch;
const root = document.documentElement.dataset.root;
const main = document.querySelector('main');

function element(tag, ...children) {
  const created = document.createElement(tag);
  created.append(...children);
  return created;
}

function withMarks(tag, text, query) {
  const marked = element(tag);
  let position = 0;
  for (const { start, end } of matches(text, query)) {
    marked.append(text.slice(position, start), element('mark', text.slice(start, end)));
    position = end;
  }
  marked.append(text.slice(position));
  return marked;
}

function resultItem(entry, query) {
  const [page, anchor] = entry.url.split('#');
  const link = element('a', withMarks('strong', entry.title, query), element('small', entry.parent));
  link.append(withMarks('p', excerpt(entry.text, query), query));
  link.href = `${root}${page}?q=${encodeURIComponent(query)}${anchor ? `#${anchor}` : ''}`;
  return element('li', link);
}

function setUpSearch() {
  const box = document.querySelector('.search');
  const input = box.querySelector('input');
  const results = box.querySelector('.results');
  const status = results.querySelector('p');
  const list = results.querySelector('ol');
  let indexScript;

  function show() {
    const query = input.value.trim();
    results.hidden = !query;
    if (!globalThis.searchIndex) return;
    const found = search(globalThis.searchIndex, query);
    const shown = found.slice(0, MAX_RESULTS);
    status.textContent = found.length ? `${shown.length} of ${found.length} results` : 'No section has all the words.';
    list.replaceChildren(...shown.map((entry) => resultItem(entry, query)));
    results.scrollTop = 0;
  }

  input.addEventListener('input', show);
  input.addEventListener('focus', () => {
    if (indexScript) return show();
    status.textContent = 'Loading the search index…';
    indexScript = element('script');
    indexScript.src = `${root}assets/search-index.js`;
    indexScript.onload = show;
    indexScript.onerror = () => (status.textContent = 'Cannot load assets/search-index.js. Reload the page.');
    document.head.append(indexScript);
  });
  box.addEventListener('keydown', (event) => {
    const stops = [input, ...list.querySelectorAll('a')];
    const step = { ArrowDown: 1, ArrowUp: -1 }[event.key];
    if (step) {
      event.preventDefault();
      stops[stops.indexOf(event.target) + step]?.focus();
    } else if (event.key === 'Enter' && event.target === input) {
      stops[1]?.click();
    } else if (event.key === 'Escape') {
      event.target.blur();
      results.hidden = true;
    }
  });
  document.addEventListener('keydown', (event) => {
    if (event.key !== '/' || event.target === input) return;
    event.preventDefault();
    input.focus();
    input.select();
  });
  document.addEventListener('click', (event) => {
    if (event.target !== input) results.hidden = true;
  });
}

/** Marks the words of the search that led to this page. */
function highlightQuery() {
  const query = new URLSearchParams(location.search).get('q');
  if (!query || !CSS.highlights) return;
  const highlight = new Highlight();
  const texts = document.createTreeWalker(main, NodeFilter.SHOW_TEXT);
  while (texts.nextNode()) {
    for (const { start, end } of matches(texts.currentNode.data, query)) {
      const range = new Range();
      range.setStart(texts.currentNode, start);
      range.setEnd(texts.currentNode, end);
      highlight.add(range);
    }
  }
  CSS.highlights.set('query', highlight);
}

function setUpNavigation() {
  const menu = document.querySelector('.menu');
  menu.addEventListener('click', () => menu.setAttribute('aria-expanded', document.body.classList.toggle('menu-open')));
  // In a window without a column for it, the table of contents is above the text.
  const contents = document.querySelector('.contents details');
  const wide = matchMedia('(min-width: 75rem)');
  wide.onchange = () => contents?.toggleAttribute('open', wide.matches);
  wide.onchange();
  const chapters = document.querySelector('.chapters');
  chapters.scrollTop = (chapters.querySelector('[aria-current]')?.offsetTop ?? 0) - chapters.clientHeight / 2;
}

function addCopyButtons() {
  // Browsers offer no clipboard to a page that came by plain HTTP from another machine.
  if (!navigator.clipboard) return;
  for (const block of main.querySelectorAll('.code:not([data-language=text])')) {
    const button = element('button', 'Copy');
    button.addEventListener('click', async () => {
      await navigator.clipboard.writeText(block.querySelector('code').textContent.trimEnd());
      button.textContent = 'Copied';
      setTimeout(() => (button.textContent = 'Copy'), 1500);
    });
    block.append(button);
  }
}

setUpSearch();
setUpNavigation();
highlightQuery();
addCopyButtons();
