package systemtest

import (
	"compress/gzip"
	"context"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/google/uuid"
	collector "go.opentelemetry.io/proto/otlp/collector/trace/v1"
	"google.golang.org/protobuf/proto"

	cairnv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// spanCollector is a fake OpenTelemetry collector. For each trace ID, it records the spans as
// "node: name", in no particular order.
type spanCollector struct {
	mu    sync.Mutex
	names map[string][]string
	roots map[string]int
}

func (s *spanCollector) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	body := io.Reader(r.Body)
	if r.Header.Get("Content-Encoding") == "gzip" {
		unpacked, err := gzip.NewReader(r.Body)
		if err != nil {
			http.Error(w, err.Error(), http.StatusBadRequest)
			return
		}
		body = unpacked
	}
	data, err := io.ReadAll(body)
	request := &collector.ExportTraceServiceRequest{}
	if err == nil {
		err = proto.Unmarshal(data, request)
	}
	if err != nil {
		http.Error(w, err.Error(), http.StatusBadRequest)
		return
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, from := range request.GetResourceSpans() {
		node := ""
		for _, attribute := range from.GetResource().GetAttributes() {
			if attribute.GetKey() == "service.instance.id" {
				node = attribute.GetValue().GetStringValue()
			}
		}
		for _, scope := range from.GetScopeSpans() {
			for _, span := range scope.GetSpans() {
				trace := fmt.Sprintf("%x", span.GetTraceId())
				s.names[trace] = append(s.names[trace], node+": "+span.GetName())
				if len(span.GetParentSpanId()) == 0 {
					s.roots[trace]++
				}
			}
		}
	}
}

// TestTraceCoversAllNodes checks that one trace follows a change from the API call to the drivers
// on all nodes. The trace ID is the request's idempotency token.
func TestTraceCoversAllNodes(t *testing.T) {
	t.Parallel()
	received := &spanCollector{names: map[string][]string{}, roots: map[string]int{}}
	server := httptest.NewServer(received)
	t.Cleanup(server.Close)
	c := newCluster(t)
	for range 3 {
		s, err := c.Prepare()
		c.mustSucceed(err)
		text, err := os.ReadFile(s.File)
		c.mustSucceed(err)
		c.mustSucceed(os.WriteFile(s.File, fmt.Appendf(text, "[log]\ntraces = %q\n", server.URL+"/v1/traces"), 0o600))
	}
	c.mustSucceed(c.Start(t.Context(), 3))
	c.mustRun(nil, "type", "create", "copies", "--spec", "replication_type=dr")
	follower := c.pickFollower(c.Servers())
	api, err := c.API(follower)
	c.mustSucceed(err)
	token := uuid.New()
	_, err = api.Shares().CreateShare(t.Context(), &cairnv1.CreateShareRequest{
		Mutation: &cairnv1.Mutation{Token: token.String()}, Name: "docs", Size: 1 << 30, Type: "copies", Replicas: 3,
	})
	c.mustSucceed(err)
	trace := fmt.Sprintf("%x", token[:])
	c.waitUntil(time.Minute, "the trace of a new share", func(context.Context) (bool, error) {
		received.mu.Lock()
		defer received.mu.Unlock()
		names, count := received.names[trace], map[string]int{}
		for _, name := range names {
			_, what, _ := strings.Cut(name, ": ")
			count[what]++
		}
		forwarded := count["ShareService/CreateShare"] == 2 && slices.Contains(names, follower.Name+": ShareService/CreateShare")
		for _, s := range c.Servers() {
			forwarded = forwarded && slices.Contains(names, s.Name+": actor replica")
		}
		if !forwarded || received.roots[trace] != 1 || count["driver create"] == 0 || count["driver receive"] < 2 {
			return false, fmt.Errorf("%d roots: %v, %q", received.roots[trace], count, names)
		}
		return true, nil
	})
	c.awaitSameState()
}
