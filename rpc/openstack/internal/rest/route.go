package rest

import (
	"encoding/json"
	"net/http"
	"strings"
)

// Route is one operation of an API. Routes may share a pattern if they differ in Action or in their
// microversions.
type Route struct {
	// Pattern is a method and a path below the root, such as "GET /shares/{share}". A literal
	// segment takes precedence over a wildcard.
	Pattern string
	// Action selects the route by the key of the request body, as in {"extend": {...}}.
	Action string
	// The route exists from microversion Since on. If Before is not 0, it ends before that one.
	Since, Before Version
	// ExperimentalBefore is the first microversion that does not need Manila's experimental header.
	ExperimentalBefore Version
	// Admin hides the route from other callers, as OpenStack's default policy does. It grants
	// nothing: Cairn's API checks the caller's role on every call.
	Admin bool
	// Anonymous routes need no token. Their requests have no Caller and no API.
	Anonymous bool
	Handle    Handler
}

// Handler handles the requests of a route.
type Handler func(*Request) (Response, error)

// Always is a microversion above all others.
const Always Version = 1 << 20

// String returns the route's pattern and action.
func (r Route) String() string { return strings.TrimSpace(r.Pattern + " " + r.Action) }

// match returns the routes whose pattern fits the request best, and the values of their wildcards.
func match(all []Route, method string, segments []string) (routes []*Route, params map[string]string, err error) {
	if method == http.MethodHead {
		method = http.MethodGet
	}
	best, pathExists := -1, false
	for i := range all {
		routeMethod, path, _ := strings.Cut(all[i].Pattern, " /")
		score := matchPath(path, segments)
		pathExists = pathExists || score >= 0
		if routeMethod != method || score < max(best, 0) {
			continue
		}
		if score > best {
			best, routes = score, nil
		}
		routes = append(routes, &all[i])
	}
	switch {
	case routes == nil && pathExists:
		return nil, nil, Errorf(http.StatusMethodNotAllowed, "method %.20q: is not allowed for this resource", method)
	case routes == nil:
		return nil, nil, NotFound("path %.200q: is not a resource of this API", "/"+strings.Join(segments, "/"))
	}
	params = map[string]string{}
	for _, route := range routes {
		for i, part := range strings.Split(route.Pattern, "/")[1:] {
			if strings.HasPrefix(part, "{") {
				params[strings.Trim(part, "{}")] = segments[i]
			}
		}
	}
	return routes, params, nil
}

// matchPath returns -1 if the path does not match. Otherwise the result is higher the earlier the
// pattern has literal segments.
func matchPath(pattern string, segments []string) (score int) {
	n := 0
	for part := range strings.SplitSeq(pattern, "/") {
		switch score *= 2; {
		case n == len(segments):
			return -1
		case strings.HasPrefix(part, "{"):
		case part == segments[n]:
			score++
		default:
			return -1
		}
		n++
	}
	if n < len(segments) {
		return -1
	}
	return score
}

// selectRoute chooses among routes with the same pattern, by action and microversion.
func (r *Request) selectRoute(routes []*Route) (*Route, error) {
	var actions map[string]json.RawMessage
	if routes[0].Action != "" {
		if err := r.Decode(&actions); err != nil {
			return nil, err
		}
	}
	known := false
	for _, route := range routes {
		if _, named := actions[route.Action]; route.Action != "" && !named {
			continue
		}
		known = true
		if r.Version < route.Since || route.Before != 0 && r.Version >= route.Before {
			continue
		}
		r.Action = route.Action
		switch {
		case r.Version < route.ExperimentalBefore && !isTrue(r.HTTP.Header.Get(experimentalHeader)):
			return nil, NotFound("operation: is experimental; send the header %s: True", experimentalHeader)
		case route.Admin && !r.Caller.Admin:
			return nil, Forbidden("operation: needs the role admin")
		}
		return route, nil
	}
	if !known {
		return nil, BadRequest("body: names no action that this resource has")
	}
	return nil, NotFound("operation: does not exist in the requested microversion")
}

// With returns a handler that finds the resource that a wildcard names, and passes it to handle.
func With[T any](wildcard string, find func(*Request, string) (T, error), handle func(*Request, T) (Response, error)) Handler {
	return func(r *Request) (Response, error) {
		found, err := find(r, r.Param(wildcard))
		if err != nil {
			return Response{}, err
		}
		return handle(r, found)
	}
}
