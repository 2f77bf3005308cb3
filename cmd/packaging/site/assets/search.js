// Ranks the entries of the search index. The manual is small enough to scan on every key press, so there is no
// tokenizer, and a flag, a path, a metric or an error message is found as it is written.
globalThis.manualSearch = (() => {
  const STOP_WORDS = new Set('a an and can do does for how i in is it my of on the to what why with'.split(' '));
  // Design notes and old releases use the same words as the task pages, which most readers want.
  const BACKGROUND = /^(design\/|releases\/|contributing\/|source\/|reference\/cluster-api)/;
  // The reader may not have finished a word, but "address" is a poor match for "add".
  const PREFIX_WEIGHT = 0.3;
  const ENDINGS = 'ing|ies|ed|es|e|s|y';
  const EXCERPT_LENGTH = 200;
  const EXCERPT_LEAD = 50;

  const quote = (text) => text.replace(/[.*+?^${}()|[\]\\]/g, '\\$&');

  /** A word matches its other forms, as "restoring" does "restore", and the words that begin with it. */
  function parseTerm(term) {
    const stem = term === 'https' ? term : term.replace(new RegExp(`^([a-z]{3,}?)(${ENDINGS})$`), '$1');
    const word = `${quote(stem)}(${ENDINGS})?(?![a-z])`;
    return {
      word: new RegExp(`(?<![a-z0-9])${word}`, 'gi'),
      wordOrPrefix: new RegExp(`(?<![a-z0-9])(${word}|${quote(term)}[a-z]*)`, 'gi'),
    };
  }

  function parse(query) {
    const words = query.toLowerCase().match(/[^\s"`?]+/g) ?? [];
    const terms = words.filter((word) => !STOP_WORDS.has(word));
    return { phrase: words.join(' '), terms: (terms.length ? terms : words).map(parseTerm) };
  }

  function count(text, term) {
    if (text.search(term.wordOrPrefix) < 0) return 0;
    return text.match(term.word)?.length ?? PREFIX_WEIGHT;
  }

  /** Returns 0 unless the entry has every term. */
  function score(entry, { phrase, terms }) {
    const isFlag = entry.title.startsWith('--');
    const titleWeight = isFlag ? 3 : entry.parent ? 6 : 10;
    // A page's file name often has another term for its topic than its title.
    const names = entry.parent ? entry.title : `${entry.title} ${entry.url.replace(/.*\/|\.html/g, '')}`;
    let total = 0;
    for (const term of terms) {
      const inTitle = Math.min(1, count(names, term)) * titleWeight;
      const inParent = Math.min(1, count(entry.parent, term)) * 2;
      const inText = Math.min(3, Math.log2(1 + count(entry.text, term)));
      if (!inTitle && !inParent && !inText) return 0;
      total += inTitle + inParent + inText;
    }
    const title = entry.title.toLowerCase();
    const hyphenated = phrase.split(' ').filter((word) => word.includes('-'));
    if (isFlag && hyphenated.some((word) => title === word || title === `--${word}`)) total += 20;
    if (title === phrase || title === `minik8s ${phrase}`) total += 4;
    if (terms.length > 1 && `${title} ${entry.text.toLowerCase()}`.includes(phrase)) total += 3 * terms.length;
    return BACKGROUND.test(entry.url) ? total / 2 : total;
  }

  /** Returns the entries that match, the best first. */
  function search(entries, query) {
    const parsed = parse(query);
    if (!parsed.phrase) return [];
    return entries
      .map((entry) => ({ entry, score: score(entry, parsed) }))
      .filter((result) => result.score > 0)
      .sort((a, b) => b.score - a.score)
      .map((result) => result.entry);
  }

  /** Returns the start and end of each match in the text, in order and without overlaps. */
  function matches(text, query) {
    const sources = parse(query).terms.map((term) => term.wordOrPrefix.source);
    if (!sources.length) return [];
    const found = text.matchAll(new RegExp(sources.join('|'), 'gi'));
    return Array.from(found, (match) => ({ start: match.index, end: match.index + match[0].length }));
  }

  function excerpt(text, query) {
    const whole = text.toLowerCase().indexOf(parse(query).phrase);
    const first = whole >= 0 ? whole : (matches(text, query)[0]?.start ?? 0);
    const start = text.lastIndexOf(' ', first - EXCERPT_LEAD) + 1;
    const end = `${text} `.indexOf(' ', Math.min(start + EXCERPT_LENGTH, text.length));
    return (start ? '… ' : '') + text.slice(start, end) + (end < text.length ? ' …' : '');
  }

  return { search, matches, excerpt };
})();
