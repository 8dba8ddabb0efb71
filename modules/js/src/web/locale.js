// The methods that take a locale, without Intl. They give what a browser gives, or throw; no argument is ignored.
({ host, NativeDate }) => {
  const WEEKDAYS = ["Sunday", "Monday", "Tuesday", "Wednesday", "Thursday", "Friday", "Saturday"];
  const MONTHS = "January February March April May June July August September October November December".split(" ");

  /** `date` orders the fields; `isPadded` if a date's day and month always have two digits. */
  const US = { date: "m/d/y", joint: ", ", cycle: "h12", periods: ["AM", "PM"], group: ",", point: "." };
  const GERMAN = { date: "d.m.y", joint: ", ", cycle: "h23", group: ".", point: "," };
  const SWEDISH = { date: "y-m-d", isPadded: true, joint: " ", cycle: "h23", group: "\u00a0", point: ",", minus: "\u2212" };
  const LOCALES = {
    en: US,
    "en-us": US,
    "en-gb": { ...US, date: "d/m/y", isPadded: true, cycle: "h23", periods: ["am", "pm"] },
    "en-ca": { ...US, date: "y-m-d", isPadded: true, periods: ["a.m.", "p.m."] },
    de: GERMAN,
    "de-de": GERMAN,
    sv: SWEDISH,
    "sv-se": SWEDISH,
  };

  const DIGITS = ["numeric", "2-digit"];
  const NAMES = ["long", "short"];
  const DATE_OPTIONS = {
    timeZone: undefined,
    hour12: undefined,
    hourCycle: ["h12", "h23"],
    weekday: NAMES,
    year: DIGITS,
    month: [...DIGITS, ...NAMES],
    day: DIGITS,
    hour: DIGITS,
    minute: DIGITS,
    second: DIGITS,
  };
  const NUMBER_OPTIONS = {
    style: ["decimal"],
    useGrouping: [true, false],
    minimumFractionDigits: undefined,
    maximumFractionDigits: undefined,
  };

  function refuse(what) {
    throw new RangeError(`${what} is not supported, since there is no Intl`);
  }

  function firstTag(locales) {
    return `${[locales].flat()[0] ?? "en-US"}`.replace(/^default$/, "en-US");
  }

  function findLocale(locales) {
    const tag = firstTag(locales);
    if (!Object.hasOwn(LOCALES, tag.toLowerCase())) refuse(`the locale "${tag}", unlike en-US, en-GB, en-CA, de-DE and sv-SE,`);
    return LOCALES[tag.toLowerCase()];
  }

  /** A copy of the options. `known` has the values that each may have, or undefined for any. */
  function checkOptions(options, known) {
    const copy = {};
    for (const name in options) {
      const value = options[name];
      if (value === undefined) continue;
      if (!Object.hasOwn(known, name) || known[name]?.includes(value) === false) refuse(`the option ${name}: ${JSON.stringify(value)}`);
      copy[name] = value;
    }
    return copy;
  }

  const pad = (number, isWanted) => String(number).padStart(isWanted ? 2 : 1, "0");

  function formatDay(local, locale, { weekday, year, month, day }) {
    const name = (text, width) => (width === "short" ? text.slice(0, 3) : text);
    // Years before 1 count backwards, in the era before ours.
    const fullYear = local.getUTCFullYear() > 0 ? local.getUTCFullYear() : 1 - local.getUTCFullYear();
    const y = year && (year === "2-digit" ? pad(fullYear % 100, true) : String(fullYear));
    const d = day && pad(local.getUTCDate(), day === "2-digit");
    const dayName = weekday && name(WEEKDAYS[local.getUTCDay()], weekday);
    const count = [year, month, day].filter(Boolean).length;
    if ((weekday || NAMES.includes(month)) && locale !== US && !(locale.periods && count === 0)) {
      refuse("the name of a day or month in this locale");
    }
    if (count === 0) return dayName;
    if ((year && day && !month) || (weekday && !(month && day))) refuse("this combination of fields");
    let text;
    if (NAMES.includes(month)) {
      text = [name(MONTHS[local.getUTCMonth()], month), d && y ? `${d},` : d, y].filter(Boolean).join(" ");
    } else {
      if (count === 2 && locale !== US) refuse("a date of two fields in this locale");
      const isPadded = count === 3 && locale.isPadded && month === "numeric" && day === "numeric";
      if (count === 3 && month !== day && locale !== US) refuse("a day and a month of different widths in this locale");
      const m = month && pad(local.getUTCMonth() + 1, isPadded || month === "2-digit");
      const fields = { y, m, d: d && pad(d, isPadded) };
      const [, separator] = locale.date;
      text = locale.date.split(separator).map((letter) => fields[letter]).filter(Boolean).join(separator);
    }
    return dayName ? `${dayName}, ${text}` : text;
  }

  function formatTime(local, locale, options) {
    const { hour, minute, second, hour12, hourCycle = locale.cycle } = options;
    if (!hour && !minute && !second) return undefined;
    if (second && !minute) refuse("this combination of fields");
    const rest = [minute && pad(local.getUTCMinutes(), hour || second), second && pad(local.getUTCSeconds(), true)];
    if (!hour) return rest.filter(Boolean).join(":");
    const hours = local.getUTCHours();
    if (hour12 ?? hourCycle === "h12") {
      if (!locale.periods) refuse("a clock of 12 hours in this locale");
      const digits = [pad(((hours + 11) % 12) + 1, hour === "2-digit"), ...rest];
      return `${digits.filter(Boolean).join(":")} ${locale.periods[Number(hours >= 12)]}`;
    }
    const isShort = hour === "numeric" && minute === "2-digit" && second !== "numeric" && locale.cycle === "h23";
    const digits = [pad(hours, !isShort), ...rest];
    return digits.filter(Boolean).join(":") + (locale === GERMAN && !minute ? " Uhr" : "");
  }

  /** `parts` is "Date", "Time", or "" for both. */
  function formatDate(date, parts, locales, given) {
    const time = NativeDate.prototype.getTime.call(date);
    if (Number.isNaN(time)) return "Invalid Date";
    const locale = findLocale(locales);
    const options = checkOptions(given, DATE_OPTIONS);
    const zone = options.timeZone === undefined ? undefined : `${options.timeZone}`;
    let local;
    try {
      local = new NativeDate(time + host("offset", time, zone));
    } catch (error) {
      throw error instanceof TypeError ? new RangeError(error.message) : error;
    }
    const hasDay = options.weekday || options.year || options.month || options.day;
    const hasTime = options.hour || options.minute || options.second;
    // Without arguments the format is the engine's, which scripts may have stored or sent.
    const width = locales === undefined && given === undefined ? "2-digit" : "numeric";
    if (!hasDay && (parts === "Date" || (parts === "" && !hasTime))) Object.assign(options, { year: "numeric", month: width, day: width });
    if (!hasTime && (parts === "Time" || (parts === "" && !hasDay))) Object.assign(options, { hour: width, minute: width, second: width });
    const halves = [formatDay(local, locale, options), formatTime(local, locale, options)].filter(Boolean);
    if (halves.length === 2 && !(options.month && options.day)) refuse("a time with this part of a date");
    return halves.join(options.month === "long" ? " at " : locale.joint);
  }

  function fractionDigits(options) {
    const read = (name) => {
      if (options[name] === undefined) return undefined;
      if (!(options[name] >= 0 && options[name] <= 100)) throw new RangeError(`${name} is out of range`);
      return Math.floor(options[name]);
    };
    const least = read("minimumFractionDigits") ?? 0;
    const most = read("maximumFractionDigits") ?? Math.max(least, 3);
    if (most < least) throw new RangeError("maximumFractionDigits is out of range");
    return [least, most];
  }

  function formatNumber(number, locales, given) {
    const locale = findLocale(locales);
    const options = checkOptions(given, NUMBER_OPTIONS);
    const [least, most] = fractionDigits(options);
    const sign = number < 0 || Object.is(number, -0) ? (locale.minus ?? "-") : "";
    const [, whole, fraction = "", exponent = 0] = /(\d+)(?:\.(\d+))?(?:e(.+))?/.exec(number) ?? [];
    if (!whole) return Number.isNaN(number) ? "NaN" : `${sign}∞`;
    // The decimal digits are rounded, not the binary ones, so that 1.005 becomes 1.01.
    const shift = Number(exponent) - fraction.length + most;
    const scale = 10n ** BigInt(Math.abs(shift));
    const units = shift >= 0 ? BigInt(whole + fraction) * scale : (BigInt(whole + fraction) + scale / 2n) / scale;
    const digits = String(units).padStart(most + 1, "0");
    const point = digits.length - most;
    const before = digits.slice(0, point).replace(/\B(?=(\d{3})+$)/g, options.useGrouping === false ? "" : locale.group);
    const after = digits.slice(point).replace(/0+$/, "").padEnd(least, "0");
    return sign + before + (after && locale.point + after);
  }

  /** Strings are compared by their code points, as they are without a locale. */
  function checkCollation(locales, options) {
    checkOptions(options, { usage: ["sort"], numeric: [false], sensitivity: ["variant"] });
    if (!/^en(-[a-z]{2})?$/i.test(firstTag(locales))) refuse(`comparing in the locale "${firstTag(locales)}"`);
  }

  /** Only these languages have their own rules. */
  function checkCasing(locales) {
    if (/^(az|el|hy|lt|tr)\b/i.test(firstTag(locales))) refuse(`changing the case in the locale "${firstTag(locales)}"`);
  }

  return { formatDate, formatNumber, checkCollation, checkCasing };
};
