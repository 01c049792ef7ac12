package webhook

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"iter"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"path/filepath"
	"slices"
	"sync"
	"testing"
	"time"

	standardwebhooks "github.com/standard-webhooks/standard-webhooks/libraries/go"

	"github.com/cairn-storage/cairn"
)

const secret = "whsec_MfKQ9r8GKYqrTwjUPD8ILPZIo2LaLaSwMfKQ9r8GKYqr"

// history are events that a node knows.
type history []*cairn.Event

func (h history) Events(after uint64) iter.Seq[*cairn.Event] {
	return func(yield func(*cairn.Event) bool) {
		for _, e := range h {
			if e.Seq > after && !yield(e) {
				return
			}
		}
	}
}

func (h history) FirstEvent() uint64 { return h[0].Seq }
func (h history) LastEvent() uint64  { return h[len(h)-1].Seq }

// stage is a sender and its receiver, which refuses as many messages as it is told to.
type stage struct {
	*testing.T
	server *httptest.Server
	file   string

	mu     sync.Mutex
	log    history
	refuse int
	taken  []string
	more   chan struct{}
	looks  chan struct{} // the sender has saved what it did, and looks for events
}

func newStage(t *testing.T) *stage {
	s := &stage{T: t, file: filepath.Join(t.TempDir(), "last"), more: make(chan struct{}, 100), looks: make(chan struct{}, 1)}
	s.server = httptest.NewServer(http.HandlerFunc(s.receive))
	t.Cleanup(s.server.Close)
	return s
}

func (s *stage) receive(w http.ResponseWriter, r *http.Request) {
	verifier, err := standardwebhooks.NewWebhook(secret)
	body, readErr := io.ReadAll(r.Body)
	if err != nil || readErr != nil || verifier.Verify(body, r.Header) != nil {
		s.Errorf("%v, %v, or a wrong signature of %s", err, readErr, body)
	}
	var message struct {
		Type string
		Data struct{ Message string }
	}
	if err := json.Unmarshal(body, &message); err != nil {
		s.Error(err)
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.refuse > 0 {
		s.refuse--
		http.Error(w, "not now", http.StatusInternalServerError)
		return
	}
	s.taken = append(s.taken, r.Header.Get("webhook-id")+" "+message.Type+" "+message.Data.Message)
	s.more <- struct{}{}
}

// happen adds events with the numbers from and to; every third one is of a node.
func (s *stage) happen(from, to uint64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for seq := from; seq <= to; seq++ {
		kind := "share.created"
		if seq%3 == 0 {
			kind = "node.down"
		}
		s.log = append(slices.Clip(s.log), &cairn.Event{Seq: seq, At: int64(seq), Kind: kind, Text: fmt.Sprint("event ", seq)})
	}
}

func (s *stage) known() Log {
	select {
	case s.looks <- struct{}{}:
	default:
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.log
}

// send runs a sender until so many messages were taken, after what happens meanwhile.
func (s *stage) send(messages int, meanwhile func(), kinds ...string) []string {
	s.Helper()
	sender, err := New(Config{
		URL: s.server.URL, Secret: secret, Kinds: kinds, File: s.file, Log: s.known, Pause: time.Millisecond, Logger: slog.New(slog.DiscardHandler),
		Data: func(e *cairn.Event) ([]byte, error) { return json.Marshal(map[string]string{"message": e.Message()}) },
	})
	if err != nil {
		s.Fatal(err)
	}
	if err := sender.open(); err != nil { // as Run does, so that what happens from here on is new
		s.Fatal(err)
	}
	ctx, cancel := context.WithTimeout(s.Context(), time.Minute)
	done := make(chan struct{})
	go func() { defer close(done); sender.Run(ctx) }()
	meanwhile()
	sender.Wake()
	for range messages {
		select {
		case <-s.more:
		case <-ctx.Done():
			s.Fatalf("only these were sent: %q", s.taken)
		}
	}
	select {
	case <-s.looks:
	default:
	}
	sender.Wake()
	<-s.looks
	cancel()
	<-done
	s.mu.Lock()
	defer s.mu.Unlock()
	taken := s.taken
	s.taken = nil
	return taken
}

// TestSend: a new webhook hears of what happens from then on, in order, however often the receiver refuses; and goes on there after a pause.
func TestSend(t *testing.T) {
	s := newStage(t)
	s.happen(1, 5)
	s.refuse = 3
	first := s.send(2, func() { s.happen(6, 9) }, "share.*")
	if want := []string{"7-7 share.created event 7", "8-8 share.created event 8"}; !slices.Equal(first, want) {
		t.Errorf("%q, want %q", first, want)
	}
}

// TestResume: what happens while the server is stopped is sent later. What is forgotten by then is named.
func TestResume(t *testing.T) {
	s := newStage(t)
	s.happen(1, 1)
	s.send(2, func() { s.happen(2, 3) })
	s.happen(4, 10)
	s.log = s.log[5:]
	got := s.send(6, func() {})
	want := []string{"missed-4-5 events.missed events 4 to 5 were not sent, and the cluster no longer has them"}
	for seq := 6; seq <= 10; seq++ {
		kind := map[bool]string{true: "node.down", false: "share.created"}[seq%3 == 0]
		want = append(want, fmt.Sprintf("%d-%d %s event %[1]d", seq, seq, kind))
	}
	if !slices.Equal(got, want) {
		t.Errorf("got %q\nwant %q", got, want)
	}
}

// TestGapBetweenEvents: a project evicts its own events, so older ones of other projects remain.
func TestGapBetweenEvents(t *testing.T) {
	s := newStage(t)
	s.happen(1, 1)
	s.send(1, func() { s.happen(2, 2) })
	s.happen(3, 4)
	s.happen(7, 7)
	want := []string{
		"3-3 node.down event 3", "4-4 share.created event 4",
		"missed-5-6 events.missed events 5 to 6 were not sent, and the cluster no longer has them", "7-7 share.created event 7",
	}
	if got := s.send(4, func() {}); !slices.Equal(got, want) {
		t.Errorf("got %q\nwant %q", got, want)
	}
}

// TestSecret: an error about a secret does not show it.
func TestSecret(t *testing.T) {
	if _, err := New(Config{Secret: "whsec_!hunter2"}); err == nil || err.Error() != "secret: is not whsec_ and base64: invalid" {
		t.Error(err)
	}
}
