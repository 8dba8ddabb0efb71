// The page's frame: signing in, the current view, and the navigation.
import { render } from "preact";
import { useEffect, useRef, useState } from "preact/hooks";
import { type Kind, decodeAddress, discover, get, session, signOut } from "./api";
import { Apply } from "./apply";
import { usePoll, useWatch, useWatchError } from "./hooks";
import { isKind, namespaces, pods, releases, sites } from "./kinds";
import { List } from "./list";
import { ObjectView } from "./object";
import { Overview } from "./overview";
import { Loading, Notice, Problem, Select, address } from "./parts";
import { useRights } from "./permissions";
import { ReleaseList } from "./release-page";
import { Sites } from "./sites";
import { useUsage } from "./usage";

const NAMESPACE_KEY = "sampan-namespace";

/** The kinds that are used most, in the order of the navigation. */
const COMMON = [
  "pods", "deployments", "statefulsets", "daemonsets", "jobs", "cronjobs",
  "services", "ingresses", "configmaps", "secrets", "persistentvolumeclaims", "nodes", "events",
];

function SignIn({ onToken }: { onToken: () => void }) {
  const [token, setToken] = useState("");
  const [error, setError] = useState<Error | string>(session.signOutReason);
  const submit = async (event: Event) => {
    event.preventDefault();
    session.token = token.trim();
    try {
      await get("/apis");
      onToken();
    } catch (error) {
      session.token = "";
      setError(error as Error);
    }
  };
  return (
    <main class="grid min-h-dvh place-items-center p-4">
      <form class="card card-border bg-base-100 w-full max-w-md" onSubmit={submit}>
        <div class="card-body">
          <h1 class="card-title">sampan</h1>
          <label class="floating-label">
            <span>Token</span>
            <input
              class="input w-full"
              type="password"
              placeholder="Token"
              autocomplete="off"
              autofocus
              value={token}
              onInput={(event) => setToken(event.currentTarget.value)}
            />
          </label>
          <Problem error={error} />
          <p class="text-sm opacity-70">
            <code>sampan dashboard token</code> prints one. You see what its user may see, and the token is forgotten with this tab.
          </p>
          <div class="card-actions justify-end">
            <button type="submit" class="btn btn-primary" disabled={!token.trim()}>
              Sign in
            </button>
          </div>
        </div>
      </form>
    </main>
  );
}

function useRoute(): string[] {
  const read = () => location.hash.replace(/^#\//, "").split("/").map(decodeAddress);
  const [route, setRoute] = useState(read);
  useEffect(() => {
    const changed = () => setRoute(read());
    addEventListener("hashchange", changed);
    return () => removeEventListener("hashchange", changed);
  }, []);
  return route;
}

function closeDrawer() {
  const drawer = document.querySelector<HTMLInputElement>("#drawer");
  if (drawer) drawer.checked = false;
}

function Menu({ all, current, isForReleases, mayApply }: { all: Kind[]; current: string; isForReleases: boolean; mayApply: boolean }) {
  const builtIn = COMMON.flatMap((name) => all.filter((kind) => kind.plural === name).slice(0, 1));
  const common = [...[releases, sites].flatMap((wanted) => all.filter((kind) => isKind(kind, wanted))), ...builtIn];
  const others = all.filter((kind) => !common.includes(kind)).sort((a, b) => a.kind.localeCompare(b.kind));
  const entry = (kind: Kind) => (
    <li key={address.kind(kind)}>
      <a class={current === address.kind(kind) ? "menu-active" : ""} href={address.list(kind)} title={kind.group}>
        {kind.kind}
      </a>
    </li>
  );
  return (
    <ul class="menu bg-base-100 min-h-full w-64 flex-nowrap" onClick={({ target }) => target instanceof HTMLAnchorElement && closeDrawer()}>
      {!isForReleases && (
        <li>
          <a href="#/" class={current === "" ? "menu-active" : ""}>
            Overview
          </a>
        </li>
      )}
      {common.map(entry)}
      {mayApply && (
        <li>
          <a href="#/new">Apply YAML</a>
        </li>
      )}
      <li>
        <details>
          <summary>All kinds</summary>
          <ul>{others.map(entry)}</ul>
        </details>
      </li>
    </ul>
  );
}

function NamespaceField({ value, onSelect }: { value: string; onSelect: (namespace: string) => void }) {
  const names = useWatch({ kind: namespaces, namespace: "" }).items?.map(({ metadata }) => metadata.name);
  if (names) {
    // The selected namespace stays an option after it is deleted, because the views still use it.
    const options = [...new Set([...names, value])].filter(Boolean).sort();
    return <Select label="Namespace" all="All namespaces" options={options} value={value} onSelect={onSelect} />;
  }
  // Users without permission to list namespaces can enter a name.
  const enter = (event: Event) => onSelect((event.currentTarget as HTMLInputElement).value.trim());
  return <input class="input input-sm w-32 sm:w-44" aria-label="Namespace" placeholder="Namespace" defaultValue={value} onChange={enter} />;
}

/** The name that the program which serves this page gives the cluster. It is also the title of the browser's tab. */
function ClusterName() {
  const { value, error } = usePoll({ key: "cluster", load: (signal) => get("/ui/cluster", signal), interval: () => Infinity });
  // The name must stay in view while the server is away.
  const last = useRef(value);
  last.current = value ?? last.current;
  const name: string = last.current?.name || (error ? location.host : "");
  useEffect(() => {
    document.title = name ? `${name} · sampan` : "sampan";
  }, [name]);
  return (
    <a href="#/" class="min-w-0 flex-1 leading-tight" title={last.current?.description ?? name}>
      <div class="text-xs opacity-70">sampan</div>
      <div class="line-clamp-2 font-semibold wrap-anywhere max-sm:text-sm" data-cluster>
        {name}
      </div>
    </a>
  );
}

function ListView({ kind, namespace }: { kind: Kind; namespace: string }) {
  return <List kind={kind} namespace={namespace} usage={useUsage({ kind, namespace })} />;
}

function WatchWarning() {
  const message = useWatchError();
  return message ? <Notice type="warning">Live updates are interrupted, and this view may be out of date. {message}</Notice> : null;
}

function Cluster() {
  const [applications, setApplications] = useState(0);
  const { value: discovered, error } = usePoll({ key: "discovery", load: discover, interval: () => Infinity, trigger: applications });
  // Discovery is repeated when the tab becomes visible. A failure then must not remove the view, which may hold an edit.
  const lastDiscovered = useRef(discovered);
  const all = (lastDiscovered.current = discovered ?? lastDiscovered.current);
  const [namespace, setNamespace] = useState(sessionStorage.getItem(NAMESPACE_KEY) ?? "");
  useEffect(() => sessionStorage.setItem(NAMESPACE_KEY, namespace), [namespace]);
  const route = useRoute();
  const { mayList, mayApply = false } = useRights(namespace) ?? {};
  // A user who only looks after Releases begins with them.
  const isForReleases = Boolean(mayList?.(releases) && !mayList(pods));
  const [view, kindName, ...rest] = isForReleases && !route[0] ? ["list", address.kind(releases)] : route;
  useEffect(() => {
    closeDrawer();
    scrollTo(0, 0);
  }, [route.join("/")]);
  if (!all || !mayList) return error ? <Problem error={error} /> : <Loading />;
  const kind = all.find((kind) => address.kind(kind) === kindName);

  let content = <Overview all={all} namespace={namespace} />;
  if (view === "new") content = <Apply namespace={namespace} onApplied={() => setApplications((count) => count + 1)} />;
  else if (view && !kind) content = <Problem error="This address names no kind that the API has." />;
  else if (view === "list" && kind && isKind(kind, sites)) content = <Sites group={rest[0]} />;
  else if (view === "list" && kind && isKind(kind, releases)) content = <ReleaseList />;
  else if (view === "list" && kind) content = <ListView kind={kind} namespace={namespace} key={kindName} />;
  else if (view === "show" && kind) {
    const [within, name, tab] = rest;
    content = <ObjectView kind={kind} all={all} namespace={within === "-" ? "" : within} name={name} tab={tab} key={route.slice(1, 4).join()} />;
  }
  return (
    <div class="drawer lg:drawer-open">
      <input id="drawer" type="checkbox" class="drawer-toggle" />
      <div class="drawer-content bg-base-200 min-h-dvh min-w-0">
        <header class="navbar bg-base-100 sticky top-0 z-10 gap-1 shadow-sm sm:gap-2 lg:px-4">
          <label for="drawer" class="btn btn-ghost btn-square lg:hidden" aria-label="Menu">
            ☰
          </label>
          <ClusterName />
          <NamespaceField value={namespace} onSelect={setNamespace} />
          <button type="button" class="btn btn-ghost btn-sm max-sm:px-1" onClick={() => signOut()}>
            Sign out
          </button>
        </header>
        <main class="p-3 sm:p-4">
          <WatchWarning />
          {content}
        </main>
      </div>
      <nav class="drawer-side z-20">
        <label for="drawer" class="drawer-overlay" aria-label="Close the menu" />
        <Menu all={all.filter(mayList)} isForReleases={isForReleases} mayApply={mayApply} current={kindName ?? (view === "new" ? "new" : "")} />
      </nav>
    </div>
  );
}

function Page() {
  const [signedIn, setSignedIn] = useState(Boolean(session.token));
  return signedIn ? <Cluster /> : <SignIn onToken={() => setSignedIn(true)} />;
}

session.fromAddress();
// A link that is pasted into an open page changes only its fragment.
addEventListener("hashchange", () => session.fromAddress() && location.reload());
render(<Page />, document.body);
