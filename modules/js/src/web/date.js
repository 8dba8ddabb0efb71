// Date in the zone of TZ. The engine's own Date knows only UTC, so each local method is built on its twin in UTC.
({ host, NativeDate }) => {
  const DAY = 86_400_000;
  const { prototype } = NativeDate;
  const { getTime, setTime, toUTCString } = prototype;

  /** The milliseconds by which the local time is ahead of UTC. */
  const offsetAt = (time) => (Number.isNaN(time) ? NaN : host("offset", time));

  /** A date whose fields in UTC are the local fields of this one. */
  function toLocal(date) {
    const time = getTime.call(date);
    return new NativeDate(time + offsetAt(time));
  }

  /** As ECMAScript demands, a local time that is repeated or left out has the offset from before the change. */
  function fromLocal(local) {
    const before = offsetAt(local - DAY);
    const after = offsetAt(local + DAY);
    const isAfter = before !== after && offsetAt(local - before) !== before && offsetAt(local - after) === after;
    return new NativeDate(local - (isAfter ? after : before)).getTime();
  }

  function parse(value) {
    const text = `${value}`;
    const [isIso, time] = /^(?:\d{4}|[+-]\d{6})(?:-\d\d){0,2}(T.*)?$/.exec(text) ?? [];
    if (isIso) return /^T[\d:.,]+$/.test(time) ? fromLocal(NativeDate.parse(`${text}Z`)) : NativeDate.parse(text);
    // The last zone in a string counts. So one that is put before it has an effect only if the string has none.
    const asUtc = NativeDate.parse(`UTC ${text}`);
    return NativeDate.parse(`EST ${text}`) > asUtc ? fromLocal(asUtc) : NativeDate.parse(text);
  }

  function toPrimitive(value) {
    if (Object(value) !== value || value instanceof NativeDate) return value;
    return (value[Symbol.toPrimitive] ?? prototype[Symbol.toPrimitive]).call(value, Symbol.toPrimitive in value ? "default" : "number");
  }

  function Date(...values) {
    if (!new.target) return new NativeDate().toString();
    if (values.length > 1) values = [fromLocal(NativeDate.UTC(...values))];
    else values = values.map(toPrimitive).map((value) => (typeof value === "string" ? parse(value) : value));
    return Reflect.construct(NativeDate, values, new.target);
  }

  function define(target, methods) {
    for (const [name, value] of Object.entries(methods)) {
      Object.defineProperty(target, name, { value, writable: true, configurable: true });
    }
  }

  for (const field of ["FullYear", "Month", "Date", "Day", "Hours", "Minutes", "Seconds", "Milliseconds"]) {
    const get = prototype[`getUTC${field}`];
    const set = prototype[`setUTC${field}`];
    prototype[`get${field}`] = function () {
      return get.call(toLocal(this));
    };
    if (!set) continue;
    prototype[`set${field}`] = function (...values) {
      return setTime.call(this, fromLocal(set.apply(toLocal(this), values)));
    };
  }

  /** The two halves of a date's string; nothing if the date is invalid. */
  function words(date) {
    const minutes = Math.trunc(offsetAt(getTime.call(date)) / 60_000);
    if (Number.isNaN(minutes)) return undefined;
    const digits = String(Math.abs(Math.trunc(minutes / 60) * 100 + (minutes % 60))).padStart(4, "0");
    const [weekday, day, month, year, time] = toUTCString.call(toLocal(date)).split(/,? /);
    return [`${weekday} ${month} ${day} ${year}`, `${time} GMT${minutes < 0 ? "-" : "+"}${digits}`];
  }

  define(Date, { now: NativeDate.now, UTC: NativeDate.UTC, parse });
  Date.prototype = prototype;
  define(prototype, {
    constructor: Date,
    getTimezoneOffset() {
      return 0 - offsetAt(getTime.call(this)) / 60_000;
    },
    getYear() {
      return this.getFullYear() - 1900;
    },
    setYear(value) {
      const year = Math.trunc(value);
      return this.setFullYear(year >= 0 && year < 100 ? year + 1900 : year);
    },
    toString() {
      return words(this)?.join(" ") ?? "Invalid Date";
    },
    toDateString() {
      return words(this)?.[0] ?? "Invalid Date";
    },
    toTimeString() {
      return words(this)?.[1] ?? "Invalid Date";
    },
  });

  return { Date };
};
