package jsonapi

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"io"
	"net/http"
	"net/http/httptest"
	"regexp"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
	"github.com/cairn-storage/cairn/rpc/server"
)

// fakeLeader is a single-node cluster without Raft.
type fakeLeader struct {
	server.Leadership
	machine *fsm.Machine
	mu      sync.Mutex
}

func (l *fakeLeader) Apply(_ context.Context, meta fsm.Meta, c fsm.Command) (fsm.Result, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.machine.Apply(l.View().Index()+1, fsm.Encode(meta, c)), nil
}

func (l *fakeLeader) ReadView(context.Context) (*fsm.View, error) { return l.View(), nil }
func (l *fakeLeader) View() *fsm.View                             { return l.machine.View() }
func (l *fakeLeader) Machine() *fsm.Machine                       { return l.machine }
func (*fakeLeader) IsLeader() bool                                { return true }

type fixture struct {
	t       *testing.T
	handler *Handler
	server  *httptest.Server
	secret  string
	isFull  atomic.Bool // simulates an exhausted memory budget: only small buffers fit
}

func newFixture(t *testing.T) *fixture {
	t.Helper()
	f, node := &fixture{t: t}, &fakeLeader{machine: fsm.New()}
	for _, c := range []fsm.Command{
		&fsm.InitCluster{
			Cluster: cairn.Cluster{ID: "c1", Name: "lab"},
			Admin:   cairn.User{Name: "admin", Role: cairn.UserAdmin, Serial: "01", ExpiresAt: time.Now().Add(time.Hour).UnixNano()},
		},
		&fsm.RegisterNode{Node: cairn.Node{ID: "n1", Name: "n1", Address: "n1:1", CommandVersion: fsm.CurrentVersion}},
	} {
		if result, _ := node.Apply(t.Context(), fsm.Meta{At: 1}, c); result.Err != nil {
			t.Fatal(result.Err)
		}
	}
	api := server.New(server.Config{Self: "n1", State: node, Leadership: node, Proof: server.Proof{PasswordKey: func() []byte { return []byte("key") }}})
	tokens := pb.NewTokenServiceClient(api.Conn(server.Principal{User: "admin", FrontEnd: "test"}))
	created, err := tokens.CreateToken(t.Context(), &pb.CreateTokenRequest{Token: &pb.ApiToken{Name: "test"}})
	if err != nil {
		t.Fatal(err)
	}
	f.secret = created.GetSecret()
	f.handler, err = New(Config{
		API: api,
		Certificate: func(r *http.Request) (string, string, bool) {
			return "admin", "01", r.Header.Get("Test-Certificate") != ""
		},
		Reserve: func(_ string, bytes int64) (func(), error) {
			if f.isFull.Load() && bytes > 100 {
				return nil, cairn.ErrUnavailable
			}
			return func() {}, nil
		},
	})
	if err != nil {
		t.Fatal(err)
	}
	f.server = httptest.NewTLSServer(f.handler)
	f.server.Client().Transport.(*http.Transport).ExpectContinueTimeout = time.Minute
	t.Cleanup(f.server.Close)
	return f
}

// sendRequest sends a request with the bearer token. line is "METHOD path", and headers alternates
// keys and values.
func (f *fixture) sendRequest(line string, body io.Reader, headers ...string) (*http.Response, error) {
	method, path, _ := strings.Cut(line, " ")
	request, err := http.NewRequestWithContext(f.t.Context(), method, f.server.URL+Path+path, body)
	if err != nil {
		return nil, err
	}
	request.Header.Set("Authorization", "Bearer "+f.secret)
	request.Header.Set("Content-Type", "application/x-www-form-urlencoded") // curl -d sends this type by default.
	for i := 0; i < len(headers); i += 2 {
		request.Header.Set(headers[i], headers[i+1])
	}
	return f.server.Client().Do(request)
}

func (f *fixture) callJSON(line, body string, headers ...string) (status int, response string) {
	f.t.Helper()
	reply, err := f.sendRequest(line, strings.NewReader(body), headers...)
	if err != nil {
		f.t.Fatal(err)
	}
	text, err := io.ReadAll(reply.Body)
	if err := errors.Join(err, reply.Body.Close()); err != nil || !json.Valid(text) {
		f.t.Fatalf("%s: %v: %s", line, err, text)
	}
	return reply.StatusCode, string(text)
}

func TestRequestValidationAndStatusCodes(t *testing.T) {
	f := newFixture(t)
	const list, create = "POST TypeService/ListTypes", "POST GroupService/CreateGroup"
	for name, test := range map[string]struct {
		line, body string
		headers    []string
		status     int
		want       string
	}{
		"an empty body":             {list, "", nil, 200, `"default"`},
		"a byte-order mark":         {list, "\uFEFF{}\r\n", nil, 200, `"default"`},
		"an error with details":     {"POST TypeService/GetType", `{"name":"none"}`, nil, 404, `"NOT_FOUND"`},
		"no token":                  {list, "", []string{"Authorization", ""}, 401, `"UNAUTHENTICATED"`},
		"a wrong token":             {list, "", []string{"Authorization", "Bearer " + f.secret + "x"}, 401, "is wrong"},
		"another scheme":            {list, "", []string{"Authorization", "Basic " + f.secret}, 401, "malformed"},
		"a certificate":             {list, "", []string{"Authorization", "", "Test-Certificate", "yes"}, 200, `"default"`},
		"a browser's certificate":   {list, "", []string{"Authorization", "", "Test-Certificate", "yes", "Origin", "null"}, 401, "missing"},
		"a misspelt field":          {create, `{"name":"g","mutation":{"dryrun":true}}`, nil, 400, "dryrun"},
		"a query":                   {create + "?dryRun=true", `{"name":"g"}`, nil, 400, "query"},
		"not JSON":                  {create, "name=g", nil, 400, "not a valid CreateGroupRequest"},
		"two objects":               {create, `{"name":"g"}{}`, nil, 400, "not a valid"},
		"too many bytes":            {create, strings.Repeat(" ", maxMessageBytes+1), []string{"Expect", "100-continue"}, 413, "4MiB"},
		"too many values":           {create, `{"members":[` + strings.Repeat(`"",`, maxJSONTokens) + `""]}`, nil, 400, "too many values"},
		"two keys":                  {create, `{"name":"g","mutation":{"token":"a"}}`, []string{keyHeader, "b"}, 400, "differs"},
		"a long key":                {create, `{"name":"g"}`, []string{keyHeader, strings.Repeat("k", 129)}, 400, "at most 128"},
		"a timeout":                 {list, "", []string{timeoutHeader, "2h"}, 200, `"default"`},
		"a timeout without a unit":  {list, "", []string{timeoutHeader, "90"}, 400, "such as 90s"},
		"an unknown method":         {"POST TypeService/Frobnicate", "", nil, 404, "openapi.json"},
		"GET":                       {"GET TypeService/ListTypes", "", nil, 405, "want POST"},
		"a stream that cannot open": {"POST EventService/FollowEvents", `{"resource":"x"}`, nil, 400, `"INVALID"`},
		"the document":              {"GET openapi.json", "", []string{"Authorization", ""}, 200, `"3.1.0"`},
	} {
		if status, response := f.callJSON(test.line, test.body, test.headers...); status != test.status || !strings.Contains(response, test.want) {
			t.Errorf("%s: got %d %.300s, want %d with %s", name, status, response, test.status, test.want)
		}
	}
	if _, response := f.callJSON("POST GroupService/ListGroups", ""); strings.Contains(response, `"g"`) {
		t.Errorf("a rejected request created a group: %s", response)
	}
}

func TestSameIdempotencyKeyGetsSameResponse(t *testing.T) {
	f := newFixture(t)
	const create, body = "POST TokenService/CreateToken", `{"token":{"name":"ci"}}`
	_, first := f.callJSON(create, body, keyHeader, "one")
	if status, again := f.callJSON(create, body, keyHeader, `"one"`); status != 200 || again != first {
		t.Errorf("the same key: %d %s, want %s", status, again, first)
	}
	if status, other := f.callJSON(create, body, keyHeader, "two"); status != 409 {
		t.Errorf("another key: %d %s", status, other)
	}
}

func TestPlainHTTPIsForLoopbackOnly(t *testing.T) {
	f := newFixture(t)
	for address, want := range map[string]int{"127.0.0.1:1": 200, "[::1]:1": 200, "192.0.2.1:1": 403} {
		request, recorder := httptest.NewRequest(http.MethodPost, Path+"TypeService/ListTypes", nil), httptest.NewRecorder()
		request.RemoteAddr = address
		request.Header.Set("Authorization", "Bearer "+f.secret)
		if f.handler.ServeHTTP(recorder, request); recorder.Code != want {
			t.Errorf("from %s: %d %s", address, recorder.Code, recorder.Body)
		}
	}
}

func TestBuffersCountAgainstMemoryBudget(t *testing.T) {
	f := newFixture(t)
	metadata := make(map[string]string)
	for _, key := range strings.Split("abcdefghijklmnopqrstuvwxyz", "") {
		metadata[key] = strings.Repeat("x", 1000)
	}
	body, err := json.Marshal(map[string]any{"name": "g", "metadata": metadata})
	if status, response := f.callJSON("POST GroupService/CreateGroup", string(body)); err != nil || status != 200 {
		t.Fatal(err, response)
	}
	f.isFull.Store(true)
	if status, response := f.callJSON("POST GroupService/CreateGroup", string(body)); status != 503 {
		t.Errorf("a large request: %d %s", status, response)
	}
	if response, err := f.sendRequest("POST GroupService/ListGroups", nil); err == nil {
		t.Errorf("a large response: %s, %v; want a closed connection", response.Status, response.Body.Close())
	}
}

func TestEventsAreStreamedAsJSONLines(t *testing.T) {
	f := newFixture(t)
	response, err := f.sendRequest("POST EventService/FollowEvents", strings.NewReader(`{"project":"*"}`))
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = response.Body.Close() }()
	lines := bufio.NewScanner(response.Body)
	await := func(text string) {
		t.Helper()
		for lines.Scan() {
			if json.Valid(lines.Bytes()) && strings.Contains(lines.Text(), text) {
				return
			}
		}
		t.Fatalf("the stream ended without %s: %v", text, lines.Err())
	}
	await("apitoken.created")
	f.callJSON("POST GroupService/CreateGroup", `{"name":"g"}`)
	await("group.created")
	f.handler.Close()
	await(`"UNAVAILABLE"`)
}

// TestOpenAPIDescribesEveryMethod checks that every method is served and described, and that every
// reference resolves.
func TestOpenAPIDescribesEveryMethod(t *testing.T) {
	text, err := OpenAPI()
	if err != nil {
		t.Fatal(err)
	}
	type described struct {
		Description string
		Properties  map[string]struct{ Description, Type string }
	}
	var document struct {
		Paths      map[string]struct{ Post described }
		Components map[string]map[string]described
	}
	if err := json.Unmarshal(text, &document); err != nil {
		t.Fatal(err)
	}
	f := newFixture(t)
	for _, method := range apiMethods() {
		if document.Paths[methodPath(method)].Post.Description == "" {
			t.Errorf("%s has no description", method.FullName())
		}
		if status, _ := f.callJSON("POST "+strings.TrimPrefix(methodPath(method), Path), "", "Authorization", ""); status != 401 {
			t.Errorf("%s without a token: %d", method.FullName(), status)
		}
	}
	for _, match := range regexp.MustCompile(`"#/components/(\w+)/([^"]+)"`).FindAllStringSubmatch(string(text), -1) {
		if _, exists := document.Components[match[1]][match[2]]; !exists {
			t.Errorf("%s does not resolve", match[0])
		}
	}
	schemas := document.Components["schemas"]
	if got := schemas["CreateTokenRequest"].Properties["ttlSeconds"]; got.Type != "string" || !strings.HasPrefix(got.Description, "Lifetime") {
		t.Errorf("a 64-bit field: %+v", got)
	}
	if got := schemas["ShareType"].Properties["specs"]; got.Type != "object" || !strings.HasPrefix(got.Description, "Extra specs") {
		t.Errorf("a map: %+v", got)
	}
}
