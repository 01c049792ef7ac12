package rest

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/cairn-storage/cairn"
)

type thing struct {
	ID        string            `json:"id"`
	Name      Nullable          `json:"name" key:"display_name"`
	Size      int64             `json:"size"`
	Host      string            `json:"host" admin:"true"`
	New       []string          `json:"new" since:"5"`
	Old       map[string]string `json:"old" before:"2"`
	CreatedAt Time              `key:"created_at"`
}

type thingBody struct {
	Size   Int              `json:"size"`
	Public Bool             `json:"public"`
	Name   Optional[string] `json:"name"`
	Specs  map[string]Text  `json:"specs"`
}

// newThingService returns a service whose routes exercise the package. The token is the user's
// name.
func newThingService() *Service {
	list := func(l List) Handler {
		return func(r *Request) (Response, error) {
			return Respond(r, l, []thing{
				{ID: "a", Name: "Beta", Size: 10, Host: "h1", CreatedAt: "1"},
				{ID: "b", Name: "alphabet", Size: 9, Host: "h2", CreatedAt: "3"},
				{ID: "c", Size: 9, Host: "h2", CreatedAt: "2"},
			})
		}
	}
	named := func(name string) Handler {
		return func(r *Request) (Response, error) { return OK(name, r.Param("thing")) }
	}
	roots := []Root{{Path: "/v2", Versions: Microversions{Major: 2, Max: 9, Header: "Version", ServiceType: "things"}}}
	return &Service{
		Path: "/api", Roots: roots, Discovery: Discovery("thing", "2026", roots), ProjectInPath: true, ErrorBody: FaultBody,
		Host: Host{Logger: slog.New(slog.DiscardHandler), Authenticate: func(r *Request) (Caller, error) {
			user := r.HTTP.Header.Get("X-Auth-Token")
			if user == "" {
				return Caller{}, cairn.ErrUnauthenticated
			}
			return Caller{User: user, Project: "p", Admin: user == "admin"}, nil
		}},
		Routes: []Route{
			{Pattern: "GET /things/{thing}", Handle: named("show")},
			{Pattern: "GET /things/detail", Handle: list(List{Name: "things", Filters: []string{"id"}})},
			{Pattern: "GET /things", Handle: list(List{
				Name: "things", Filters: []string{"size", "name~", "host"}, Sorts: []string{"size", "display_name"}, CountSince: 3, Summary: []string{"id"},
			})},
			{Pattern: "POST /things", Handle: func(r *Request) (Response, error) {
				var body thingBody
				if err := r.DecodeKey("thing", &body); err != nil {
					return Response{}, err
				}
				return OK("got", fmt.Sprint(body))
			}},
			{Pattern: "POST /things/{thing}/action", Action: "os-grow", Before: 7, Handle: named("old")},
			{Pattern: "POST /things/{thing}/action", Action: "grow", Since: 7, Handle: named("new")},
			{Pattern: "POST /things/{thing}/action", Action: "reset", Admin: true, Handle: named("reset")},
			{Pattern: "GET /trial", ExperimentalBefore: 4, Handle: named("trial")},
			{Pattern: "GET /broken", Handle: func(*Request) (Response, error) { panic("a secret") }},
		},
	}
}

func serve(method, target string, body io.Reader, headers ...string) *httptest.ResponseRecorder {
	request := httptest.NewRequest(method, "https://cairn/api"+target, body)
	request.Header.Set("X-Auth-Token", "member")
	for _, header := range headers {
		name, value, _ := strings.Cut(header, ":")
		request.Header.Set(name, value)
	}
	response := httptest.NewRecorder()
	newThingService().ServeHTTP(response, request)
	return response
}

func TestRequests(t *testing.T) {
	const admin, action = "X-Auth-Token:admin", "POST /v2/things/x/action"
	for name, test := range map[string]struct {
		request, body, header string
		status                int
		want                  string // part of the response
	}{
		"versions need no token":     {"GET /", "", "X-Auth-Token:", 300, `"version":"2.9"`},
		"unknown path without token": {"GET /v2/nothing", "", "X-Auth-Token:", 401, "unauthorized"},
		"unknown path":               {"GET /v2/nothing", "", "", 404, "itemNotFound"},
		"empty ID":                   {"GET /v2/things/", "", "", 404, "empty ID"},
		"unknown method":             {"PUT /v2/things", "", "", 404, "itemNotFound"},
		"own project in the path":    {"GET /v2/p/things/x", "", "", 200, `{"show":"x"}`},
		"other project in the path":  {"GET /v2/q/things/x", "", "", 400, `project \"q\"`},
		"escaped slash":              {"GET /v2/things/a%2Fb%3C", "", "", 200, `{"show":"a/b\u003c"}`},
		"invalid UTF-8 in the path":  {"GET /v2/things/%FF", "", "", 400, "UTF-8"},
		"invalid UTF-8 in the query": {"GET /v2/things?size=%FF", "", "", 400, "UTF-8"},
		"malformed microversion":     {"GET /v2/things", "", "Version:2.05", 400, "2.9"},
		"future microversion":        {"GET /v2/things", "", "Version:2.10", 406, "2.0 to 2.9"},
		"standard header":            {"GET /v2/things/detail", "", "OpenStack-API-Version:other 1.1, things latest", 200, `"new":[]`},
		"old action":                 {action, `{"os-grow": null}`, "Version:2.6", 200, `{"old":"x"}`},
		"old action, new version":    {action, `{"os-grow": null}`, "Version:2.7", 404, "microversion"},
		"new action":                 {action, `{"grow": {}}`, "Version:2.7", 200, `{"new":"x"}`},
		"unknown action":             {action, `{"fly": {}}`, "", 400, "action"},
		"action of administrators":   {action, `{"reset": {}}`, "", 403, "admin"},
		"experimental route":         {"GET /v2/trial", "", "", 404, "experimental"},
		"experimental header":        {"GET /v2/trial", "", experimentalHeader + ":True", 200, "trial"},
		"panic":                      {"GET /v2/broken", "", "", 500, "log has the details under req-"},

		"member's view":        {"GET /v2/things/detail?id=c", "", "", 200, `[{"id":"c","name":null,"size":9,"old":{}}]`},
		"administrator's view": {"GET /v2/things/detail?id=c", "", admin, 200, `"host":"h2"`},
		"newest first":         {"GET /v2/things", "", "", 200, `[{"id":"b"},{"id":"c"},{"id":"a"}]`},
		"two sort keys":        {"GET /v2/things?sort=size:asc,display_name:asc", "", "", 200, `[{"id":"c"},{"id":"b"},{"id":"a"}]`},
		"unknown sort key":     {"GET /v2/things?sort_key=host", "", "", 400, "sort key"},
		"inexact filter":       {"GET /v2/things?name~=BET", "", "", 200, `[{"id":"b"},{"id":"a"}]`},
		"hidden filter":        {"GET /v2/things?host=h1", "", "", 200, `[{"id":"b"},{"id":"c"},{"id":"a"}]`},
		"visible filter":       {"GET /v2/things?host=h1", "", admin, 200, `[{"id":"a"}]`},
		"next link":            {"GET /v2/things?limit=1&offset=1", "", "", 200, `"href":"https://cairn/api/v2/things?limit=1\u0026marker=c"`},
		"last page":            {"GET /v2/things?limit=1&marker=c", "", "", 200, `{"things":[{"id":"a"}]}`},
		"count of all pages":   {"GET /v2/things?limit=1&size=9&with_count=yes", "", "Version:2.3", 200, `"count":2`},
		"unknown marker":       {"GET /v2/things?marker=z", "", "", 404, "marker"},
		"largest offset":       {"GET /v2/things?offset=9223372036854775807", "", "", 200, `{"things":[]}`},
		"negative limit":       {"GET /v2/things?limit=-1", "", "", 400, "limit"},

		"values as strings": {"POST /v2/things", "\ufeff" + `{"thing": {"size": "3", "public": "On", "name": null, "specs": {"a": true}}}`, "", 200, "{3 true { true true} map[a:True]}"},
		"fraction":          {"POST /v2/things", `{"thing": {"size": 1.5}}`, "", 400, "thing.size: want a whole number"},
		"missing key":       {"POST /v2/things", `{}`, "", 400, `key \"thing\"`},
		"truncated body":    {"POST /v2/things", `{"thing": {`, "", 400, "not valid JSON"},
	} {
		t.Run(name, func(t *testing.T) {
			method, target, _ := strings.Cut(test.request, " ")
			got := serve(method, target, strings.NewReader(test.body), test.header)
			if got.Code != test.status || !strings.Contains(got.Body.String(), test.want) || got.Header().Get("X-Compute-Request-Id") == "" {
				t.Errorf("got %d %v %s, want %d with a request ID and %s", got.Code, got.Header(), got.Body, test.status, test.want)
			}
		})
	}
}

// endlessBody counts the bytes that are read from it.
type endlessBody struct{ read int }

func (b *endlessBody) Read(p []byte) (int, error) {
	b.read += len(p)
	return len(p), nil
}

func TestLargeBodyIsNotRead(t *testing.T) {
	for name, test := range map[string]struct {
		length  int64
		maxRead int
	}{
		"declared length": {MaxBodyBytes + 1, 0},
		"chunked":         {-1, MaxBodyBytes + 1},
	} {
		t.Run(name, func(t *testing.T) {
			body, response := &endlessBody{}, httptest.NewRecorder()
			request := httptest.NewRequest(http.MethodPost, "/api/v2/things", body)
			request.ContentLength = test.length
			request.Header.Set("X-Auth-Token", "member")
			newThingService().ServeHTTP(response, request)
			if response.Code != http.StatusRequestEntityTooLarge || body.read > test.maxRead {
				t.Errorf("got %d after %d bytes, want 413 after at most %d", response.Code, body.read, test.maxRead)
			}
		})
	}
}

func TestOnlyCorruptionIsAnInternalError(t *testing.T) {
	for _, sentinel := range cairn.Sentinels() {
		if got := StatusOf(fmt.Errorf("share: %w", sentinel)); (got == http.StatusInternalServerError) != errors.Is(sentinel, cairn.ErrCorrupt) {
			t.Errorf("%v has the status %d", sentinel, got)
		}
	}
}

// FuzzRequest checks that no query, microversion or body causes an internal error or invalid JSON.
func FuzzRequest(f *testing.F) {
	f.Add("sort=size:asc&limit=1&name~=a", "2.3", `{"thing": {"size": "3", "public": 1, "name": "\u0000", "specs": {"a": 1e9}}}`)
	f.Add("marker=a&offset=2147483647&with_count", "latest", `{"thing": null, "grow": []}`)
	f.Fuzz(func(t *testing.T, query, version, body string) {
		for _, route := range []string{"GET /things", "POST /things", "POST /things/x/action"} {
			method, path, _ := strings.Cut(route, " ")
			request, response := httptest.NewRequest(method, "/api/v2"+path, strings.NewReader(body)), httptest.NewRecorder()
			request.URL.RawQuery, request.Header = query, http.Header{"X-Auth-Token": {"member"}, "Version": {version}}
			newThingService().ServeHTTP(response, request)
			if response.Code >= 500 || !json.Valid(response.Body.Bytes()) {
				t.Errorf("%s: got %d %s", route, response.Code, response.Body)
			}
		}
	})
}
