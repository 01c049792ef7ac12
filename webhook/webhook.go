// Package webhook posts events to a URL, signed as https://www.standardwebhooks.com describes.
// Events are sent in order, and each is retried until the receiver accepts it. An event may arrive
// twice, with the same webhook-id. The package does not depend on the meaning of events or on how a
// node learns of them.
package webhook

import (
	"bytes"
	"context"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"iter"
	"log/slog"
	"net/http"
	"net/url"
	"os"
	"path"
	"slices"
	"strconv"
	"time"

	standardwebhooks "github.com/standard-webhooks/standard-webhooks/libraries/go"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/internal/systemroots"
)

const (
	// requestTimeout limits one delivery attempt, and maxBackoff limits the pause between two
	// attempts.
	requestTimeout = 30 * time.Second
	maxBackoff     = 5 * time.Minute
	// maxRetryAfter caps a receiver's Retry-After header, because the cluster retains a limited
	// number of events.
	maxRetryAfter = time.Hour
	// maxUnsavedEvents is how many filtered-out events may be skipped before the position is saved.
	maxUnsavedEvents = 100
)

// ErrGone is reported when the receiver has responded with 410 Gone. Run then returns.
var ErrGone = errors.New("the receiver responded 410 Gone, so the webhook is disabled; correct or remove its url and restart the server")

// Config configures a Sender. All fields except Kinds and Report are required.
type Config struct {
	URL    string
	Secret string   // signing secret shared with the receiver: "whsec_" followed by base64
	Kinds  []string // patterns of event kinds to send, such as share.failover or pool.*; empty means all
	File   string   // path of the file that persists the sequence number of the last event
	Log    func() Log
	// Data returns the API's JSON representation of an event.
	Data   func(*cairn.Event) ([]byte, error)
	Pause  time.Duration // initial backoff after a failure; doubles with each further failure
	Logger *slog.Logger
	// Report is called with nil whenever the sender makes progress or has nothing to send, and with
	// the error of every failed attempt. It must not block. Errors never contain the URL.
	Report func(error)
}

// Log provides the events that a node retains, as fsm.View does. Old events are evicted.
type Log interface {
	Events(after uint64) iter.Seq[*cairn.Event]
	FirstEvent() uint64
	LastEvent() uint64
}

// Sender delivers events to one webhook URL.
type Sender struct {
	config     Config
	signer     *standardwebhooks.Webhook
	client     *http.Client
	wake       chan struct{} // capacity 1; signals that there may be new events
	backoff    time.Duration
	retryAfter time.Duration // delay that the last failed response requested
	sent       uint64        // sequence number of the last event sent or skipped
	saved      uint64        // sequence number stored in the file
	file       *os.File
}

// New returns a Sender. It fails if the secret is malformed.
func New(config Config) (*Sender, error) {
	signer, err := standardwebhooks.NewWebhook(config.Secret)
	if err != nil {
		// Do not wrap the library's error, which may reveal part of the secret.
		return nil, fmt.Errorf("secret: is not whsec_ and base64: %w", cairn.ErrInvalid)
	}
	if config.Report == nil {
		config.Report = func(error) {}
	}
	return &Sender{config: config, signer: signer, client: newClient(), wake: make(chan struct{}, 1), backoff: config.Pause}, nil
}

func newClient() *http.Client {
	client := systemroots.NewClient()
	client.Timeout = requestTimeout
	return client
}

// Wake notifies the sender that there may be new events. It does not block.
func (s *Sender) Wake() {
	select {
	case s.wake <- struct{}{}:
	default:
	}
}

// Run delivers events until the context is done or the receiver responds 410 Gone. The first run
// skips existing events. Later runs resume from the saved position.
func (s *Sender) Run(ctx context.Context) {
	if err := s.loadPosition(); err != nil {
		s.config.Logger.Error("webhook: cannot open the position file; no events are sent until the server restarts", "error", err)
		s.config.Report(err)
		return
	}
	defer s.file.Close()
	defer func() { s.client.CloseIdleConnections() }()
	failing := false
	for ctx.Err() == nil {
		err := s.sendPendingEvents(ctx)
		if ctx.Err() != nil {
			return
		}
		s.config.Report(err)
		if errors.Is(err, ErrGone) {
			s.config.Logger.Error("webhook: no more events are sent", "error", err)
			return
		}
		if failed := err != nil; failed != failing {
			failing = failed
			s.logDeliveryState(err)
		}
		if err == nil {
			select {
			case <-s.wake:
			case <-ctx.Done():
			}
			continue
		}
		select {
		case <-time.After(max(s.backoff, s.retryAfter)):
			s.backoff, s.retryAfter = min(2*s.backoff, maxBackoff), 0
		case <-ctx.Done():
		}
	}
}

// loadPosition opens the position file and reads the sequence number of the last processed event.
func (s *Sender) loadPosition() (err error) {
	if s.file, err = os.OpenFile(s.config.File, os.O_RDWR|os.O_CREATE, 0o600); err != nil {
		return err
	}
	switch _, err = fmt.Fscan(s.file, &s.sent); {
	case errors.Is(err, io.EOF): // the file is new, so skip existing events
		s.sent = s.config.Log().LastEvent()
		err = s.savePosition()
	case err != nil:
		err = fmt.Errorf("%s: contains no sequence number; delete the file to start with new events: %w", s.config.File, err)
	}
	s.saved = s.sent
	if err != nil {
		return errors.Join(err, s.file.Close())
	}
	return nil
}

// savePosition overwrites the position in place. It needs no temporary file, because a disk writes
// so few bytes atomically.
func (s *Sender) savePosition() error {
	if _, err := s.file.WriteAt(fmt.Appendf(nil, "%020d\n", s.sent), 0); err != nil {
		return err
	}
	s.saved = s.sent
	return s.file.Sync()
}

func (s *Sender) logDeliveryState(err error) {
	if err != nil {
		s.config.Logger.Warn("webhook: delivery failed; events are queued and will be retried", "error", err)
		return
	}
	s.config.Logger.Info("webhook: delivery has recovered; all queued events were sent")
}

// sendPendingEvents sends all retained events after the current position.
func (s *Sender) sendPendingEvents(ctx context.Context) error {
	log := s.config.Log()
	// Move the position back if it is beyond the log, as after a cluster restore from a backup.
	if last := log.LastEvent(); s.sent > last {
		s.sent = last
	}
	for e := range log.Events(s.sent) {
		// Report a gap as missed events. Each project evicts its own events, so gaps can be
		// anywhere.
		if e.Seq > s.sent+1 {
			if err := s.reportMissedEvents(ctx, s.sent+1, e.Seq-1); err != nil {
				return err
			}
		}
		if s.isSubscribed(e.Kind) {
			data, err := s.config.Data(e)
			if err != nil {
				return err
			}
			if err := s.postMessage(ctx, fmt.Sprintf("%d-%d", e.Seq, e.At), e.Kind, time.Unix(0, e.At), data); err != nil {
				return err
			}
		}
		s.sent = e.Seq
		if s.isSubscribed(e.Kind) || s.sent-s.saved >= maxUnsavedEvents {
			if err := s.savePosition(); err != nil {
				return err
			}
		}
	}
	return nil
}

// reportMissedEvents tells the receiver about a range of events that were evicted before they could
// be delivered.
func (s *Sender) reportMissedEvents(ctx context.Context, from, to uint64) error {
	data, err := json.Marshal(struct {
		Message string `json:"message"`
	}{fmt.Sprintf("events %d to %d were not sent, and the cluster no longer has them", from, to)})
	if err != nil {
		return err
	}
	if err := s.postMessage(ctx, fmt.Sprintf("missed-%d-%d", from, to), "events.missed", time.Now(), data); err != nil {
		return err
	}
	s.sent = to
	return s.savePosition()
}

func (s *Sender) isSubscribed(kind string) bool {
	return len(s.config.Kinds) == 0 || slices.ContainsFunc(s.config.Kinds, func(pattern string) bool { return Matches(pattern, kind) })
}

// Matches reports whether an event kind matches a pattern such as pool.*.
func Matches(pattern, kind string) bool {
	ok, err := path.Match(pattern, kind)
	return ok && err == nil
}

// Post makes one attempt to deliver a message that is not an event. Errors never contain the URL.
func Post(ctx context.Context, url, secret, id, kind string, at time.Time, data json.RawMessage) error {
	s, err := New(Config{URL: url, Secret: secret})
	if err != nil {
		return err
	}
	defer s.client.CloseIdleConnections()
	return s.postMessage(ctx, id, kind, at, data)
}

// postMessage makes one attempt to deliver a message. It returns nil if the receiver accepts it.
func (s *Sender) postMessage(ctx context.Context, id, kind string, at time.Time, data json.RawMessage) error {
	body, err := json.Marshal(struct {
		Type      string          `json:"type"`
		Timestamp time.Time       `json:"timestamp"`
		Data      json.RawMessage `json:"data"`
	}{kind, at.UTC(), data})
	if err != nil {
		return err
	}
	response, err := s.sendSignedRequest(ctx, id, body)
	if wrapped, ok := errors.AsType[*url.Error](err); ok {
		err = wrapped.Err // omit the URL, which may be secret
	}
	if errors.As(err, new(*tls.CertificateVerificationError)) {
		s.client = newClient() // The operator may have installed the receiver's CA meanwhile.
	}
	if err != nil {
		return err
	}
	defer response.Body.Close()
	_, _ = io.CopyN(io.Discard, response.Body, 64<<10) // drain the body so that the connection can be reused
	if response.StatusCode == http.StatusGone {
		return ErrGone
	}
	if response.StatusCode/100 != 2 {
		s.retryAfter = parseRetryAfter(response.Header.Get("Retry-After"))
		return fmt.Errorf("the receiver responded %s: %w", response.Status, cairn.ErrUnavailable)
	}
	s.backoff = s.config.Pause
	s.config.Report(nil)
	return nil
}

// parseRetryAfter parses a number of seconds or a date (RFC 9110, section 10.2.3). It returns 0 for
// an invalid value.
func parseRetryAfter(value string) time.Duration {
	if seconds, err := strconv.ParseUint(value, 10, 32); err == nil || errors.Is(err, strconv.ErrRange) {
		return min(time.Duration(seconds)*time.Second, maxRetryAfter)
	}
	if at, err := http.ParseTime(value); err == nil {
		return min(time.Until(at), maxRetryAfter)
	}
	return 0
}

func (s *Sender) sendSignedRequest(ctx context.Context, id string, body []byte) (*http.Response, error) {
	request, err := http.NewRequestWithContext(ctx, http.MethodPost, s.config.URL, bytes.NewReader(body))
	if err != nil {
		return nil, err
	}
	now := time.Now()
	signature, err := s.signer.Sign(id, now, body)
	if err != nil {
		return nil, err
	}
	request.Header.Set("Content-Type", "application/json")
	request.Header.Set(standardwebhooks.HeaderWebhookID, id)
	request.Header.Set(standardwebhooks.HeaderWebhookTimestamp, strconv.FormatInt(now.Unix(), 10))
	request.Header.Set(standardwebhooks.HeaderWebhookSignature, signature)
	return s.client.Do(request)
}
