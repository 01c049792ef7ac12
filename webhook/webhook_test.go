package webhook

import (
	"context"
	"encoding/json"
	"encoding/pem"
	"fmt"
	"io"
	"iter"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"testing"
	"time"

	standardwebhooks "github.com/standard-webhooks/standard-webhooks/libraries/go"

	"github.com/cairn-storage/cairn"
)

const secret = "whsec_MfKQ9r8GKYqrTwjUPD8ILPZIo2LaLaSwMfKQ9r8GKYqr"

// fakeLog implements Log with a slice of events.
type fakeLog []*cairn.Event

func (h fakeLog) Events(after uint64) iter.Seq[*cairn.Event] {
	return func(yield func(*cairn.Event) bool) {
		for _, e := range h {
			if e.Seq > after && !yield(e) {
				return
			}
		}
	}
}

func (h fakeLog) FirstEvent() uint64 { return h[0].Seq }
func (h fakeLog) LastEvent() uint64  { return h[len(h)-1].Seq }

// fixture runs a sender against a test receiver, which can reject a given number of messages.
type fixture struct {
	*testing.T
	server *httptest.Server
	file   string

	mu          sync.Mutex
	log         fakeLog
	rejectCount int
	accepted    []string
	delivered   chan struct{}
	polled      chan struct{} // signaled when the sender has saved its position and polls for events
}

func newFixture(t *testing.T) *fixture {
	s := &fixture{T: t, file: filepath.Join(t.TempDir(), "last"), delivered: make(chan struct{}, 100), polled: make(chan struct{}, 1)}
	s.server = httptest.NewServer(http.HandlerFunc(s.handleMessage))
	t.Cleanup(s.server.Close)
	return s
}

func (s *fixture) handleMessage(w http.ResponseWriter, r *http.Request) {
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
	if s.rejectCount > 0 {
		s.rejectCount--
		http.Error(w, "not now", http.StatusInternalServerError)
		return
	}
	s.accepted = append(s.accepted, r.Header.Get("webhook-id")+" "+message.Type+" "+message.Data.Message)
	s.delivered <- struct{}{}
}

// addEvents appends one event for each sequence number in the inclusive range. Every third one is a
// node event.
func (s *fixture) addEvents(from, to uint64) {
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

func (s *fixture) currentLog() Log {
	select {
	case s.polled <- struct{}{}:
	default:
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.log
}

// runSender starts a sender and calls the function "meanwhile". It then waits until the receiver
// has accepted the given number of messages, and returns them.
func (s *fixture) runSender(messages int, meanwhile func(), kinds ...string) []string {
	s.Helper()
	sender, err := New(Config{
		URL: s.server.URL, Secret: secret, Kinds: kinds, File: s.file, Log: s.currentLog, Pause: time.Millisecond, Logger: slog.New(slog.DiscardHandler),
		Data: func(e *cairn.Event) ([]byte, error) { return json.Marshal(map[string]string{"message": e.Message()}) },
	})
	if err != nil {
		s.Fatal(err)
	}
	// Load the position before Run does, so that all events added from here on count as new.
	if err := sender.loadPosition(); err != nil {
		s.Fatal(err)
	}
	ctx, cancel := context.WithTimeout(s.Context(), time.Minute)
	done := make(chan struct{})
	go func() { defer close(done); sender.Run(ctx) }()
	meanwhile()
	sender.Wake()
	for range messages {
		select {
		case <-s.delivered:
		case <-ctx.Done():
			s.Fatalf("only these were sent: %q", s.accepted)
		}
	}
	select {
	case <-s.polled:
	default:
	}
	sender.Wake()
	<-s.polled
	cancel()
	<-done
	s.mu.Lock()
	defer s.mu.Unlock()
	taken := s.accepted
	s.accepted = nil
	return taken
}

// TestNewEventsAreDeliveredInOrder checks that a new webhook receives only later events, in order,
// even if the receiver rejects several attempts.
func TestNewEventsAreDeliveredInOrder(t *testing.T) {
	s := newFixture(t)
	s.addEvents(1, 5)
	s.rejectCount = 3
	first := s.runSender(2, func() { s.addEvents(6, 9) }, "share.*")
	if want := []string{"7-7 share.created event 7", "8-8 share.created event 8"}; !slices.Equal(first, want) {
		t.Errorf("%q, want %q", first, want)
	}
}

// TestDeliveryResumesAfterRestart checks that events from while the sender was stopped are
// delivered later, and that evicted events are reported as missed.
func TestDeliveryResumesAfterRestart(t *testing.T) {
	s := newFixture(t)
	s.addEvents(1, 1)
	s.runSender(2, func() { s.addEvents(2, 3) })
	s.addEvents(4, 10)
	s.log = s.log[5:]
	got := s.runSender(6, func() {})
	want := []string{"missed-4-5 events.missed events 4 to 5 were not sent, and the cluster no longer has them"}
	for seq := 6; seq <= 10; seq++ {
		kind := map[bool]string{true: "node.down", false: "share.created"}[seq%3 == 0]
		want = append(want, fmt.Sprintf("%d-%d %s event %[1]d", seq, seq, kind))
	}
	if !slices.Equal(got, want) {
		t.Errorf("got %q\nwant %q", got, want)
	}
}

// TestGapIsReportedAsMissedEvents checks that a gap between retained events is reported as missed.
// Gaps occur because each project's events are evicted separately.
func TestGapIsReportedAsMissedEvents(t *testing.T) {
	s := newFixture(t)
	s.addEvents(1, 1)
	s.runSender(1, func() { s.addEvents(2, 2) })
	s.addEvents(3, 4)
	s.addEvents(7, 7)
	want := []string{
		"3-3 node.down event 3", "4-4 share.created event 4",
		"missed-5-6 events.missed events 5 to 6 were not sent, and the cluster no longer has them", "7-7 share.created event 7",
	}
	if got := s.runSender(4, func() {}); !slices.Equal(got, want) {
		t.Errorf("got %q\nwant %q", got, want)
	}
}

// TestErrorOmitsSecret checks that the error for a malformed secret does not contain the secret.
func TestErrorOmitsSecret(t *testing.T) {
	if _, err := New(Config{Secret: "whsec_!hunter2"}); err == nil || err.Error() != "secret: is not whsec_ and base64: invalid" {
		t.Error(err)
	}
}

func TestSenderTrustsNewCA(t *testing.T) {
	receiver := httptest.NewTLSServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) {}))
	defer receiver.Close()
	bundle := filepath.Join(t.TempDir(), "bundle.pem")
	t.Setenv("SSL_CERT_FILE", bundle)
	sender, err := New(Config{URL: receiver.URL, Secret: secret})
	if err != nil {
		t.Fatal(err)
	}
	post := func() error { return sender.postMessage(t.Context(), "1", "node.down", time.Now(), []byte("{}")) }
	if post() == nil {
		t.Fatal("an unknown certificate was accepted")
	}
	if err := os.WriteFile(bundle, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: receiver.Certificate().Raw}), 0o600); err != nil {
		t.Fatal(err)
	}
	_ = post() // This attempt may still have the old certificates.
	if err := post(); err != nil {
		t.Error(err)
	}
}
