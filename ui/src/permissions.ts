// What the user may do, as `kubectl auth can-i` finds it out. This only selects the buttons: the API checks each request.
import { useRef } from "preact/hooks";
import { type Json, type Kind, isTransient, post } from "./api";
import { usePoll } from "./hooks";

const REVIEWS = "/apis/authorization.k8s.io/v1/selfsubjectaccessreviews";
const RULES_REVIEWS = "/apis/authorization.k8s.io/v1/selfsubjectrulesreviews";

/** Without a namespace or a name, the permission is needed for all of them. */
export type Permission = { verb: string; kind: Kind; namespace?: string; name?: string; subresource?: string };

async function isAllowed({ verb, kind, namespace, name, subresource }: Permission, signal: AbortSignal): Promise<boolean> {
  // The API treats a Namespace as an object within itself.
  const within = !kind.group && kind.plural === "namespaces" ? name : namespace;
  const resourceAttributes = { verb, group: kind.group, resource: kind.plural, namespace: within, name, subresource };
  const review = { apiVersion: "authorization.k8s.io/v1", kind: "SelfSubjectAccessReview", spec: { resourceAttributes } };
  try {
    return (await post(REVIEWS, review, signal)).status.allowed === true;
  } catch (error) {
    if (signal.aborted || isTransient(error)) throw error;
    // A cluster that refuses reviews must not lose all buttons.
    return true;
  }
}

/** Whether the user has all of the permissions; nothing until that is known, or if none is given. */
export function useAllowed(...permissions: Permission[]): boolean | undefined {
  return usePoll({
    key: permissions.length ? JSON.stringify(permissions) : "",
    load: async (signal) => (await Promise.all(permissions.map((permission) => isAllowed(permission, signal)))).every(Boolean),
    interval: () => Infinity,
  }).value;
}

/** The user's rules in a namespace, with those for the whole cluster; nothing if the API does not tell all of them. */
async function loadRules(namespace: string, signal: AbortSignal): Promise<Json[] | undefined> {
  const review = { apiVersion: "authorization.k8s.io/v1", kind: "SelfSubjectRulesReview", spec: { namespace } };
  try {
    const { status } = await post(RULES_REVIEWS, review, signal);
    return status.incomplete ? undefined : status.resourceRules;
  } catch (error) {
    if (signal.aborted || isTransient(error)) throw error;
    return undefined;
  }
}

/** What the menu offers. */
export type Rights = { mayList: (kind: Kind) => boolean; mayApply: boolean };

/** The user's rights in a namespace; nothing until the rules have been loaded once. */
export function useRights(namespace: string): Rights | undefined {
  const key = namespace || "default";
  const { value } = usePoll({ key, load: async (signal) => ({ rules: await loadRules(key, signal) }), interval: () => Infinity });
  // The view must not go while the rules of another namespace are being loaded.
  const last = useRef(value);
  last.current = value ?? last.current;
  if (!last.current) return undefined;
  const { rules } = last.current;
  const has = (values: string[] | undefined, wanted: string) => values?.includes(wanted) || values?.includes("*");
  const lists = ({ group, plural }: Kind, { verbs, apiGroups, resources }: Json) => has(verbs, "list") && has(apiGroups, group) && has(resources, plural);
  // The right to scale, which names only a subresource, applies no manifest.
  const applies = ({ verbs, resources = [] }: Json) => has(verbs, "patch") && resources.some((resource: string) => !resource.includes("/"));
  return { mayList: (kind) => rules?.some((rule) => lists(kind, rule)) ?? true, mayApply: rules?.some(applies) ?? true };
}
