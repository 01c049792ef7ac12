// Package webhook posts events to a URL, signed as https://www.standardwebhooks.com describes. Every event is sent, in order, until the receiver has taken
// it. An event may arrive twice, and has the same webhook-id then. The package does not know what events mean, or how a node hears of them.
package webhook

import (
	"bytes"
	"context"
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
)

const (
	// answerTime is what a receiver may take for one event, and longestPause what lies between two attempts at most.
	answerTime   = 30 * time.Second
	longestPause = 5 * time.Minute
	// maxRetryAfter caps what a receiver may ask for: the cluster retains only so many events.
	maxRetryAfter = time.Hour
	// unsaved is how many events that nobody wants may pass before their number is kept.
	unsaved = 100
)

// ErrGone is reported when the receiver has responded with 410 Gone. Run then returns.
var ErrGone = errors.New("the receiver responded 410 Gone, so the webhook is disabled; correct or remove its url and restart the server")

// Config is what a webhook is made of. All fields but Kinds and Report are needed.
type Config struct {
	URL    string
	Secret string   // whsec_ and base64, as the receiver has it
	Kinds  []string // of the events that are sent, such as share.failover or pool.*; none means all
	File   string   // keeps the number of the last event, also while the server is stopped
	Log    func() Log
	// Data is what the API says of an event, as JSON.
	Data   func(*cairn.Event) ([]byte, error)
	Pause  time.Duration // after a failure; each further one is twice as long
	Logger *slog.Logger
	// Report is called with nil whenever the sender makes progress or has nothing to send, and with
	// the error of every failed attempt. It must not block. Errors never contain the URL.
	Report func(error)
}

// Log has the events that a node knows, as fsm.View has them. Old ones are forgotten.
type Log interface {
	Events(after uint64) iter.Seq[*cairn.Event]
	FirstEvent() uint64
	LastEvent() uint64
}

// Sender is one webhook.
type Sender struct {
	config     Config
	signer     *standardwebhooks.Webhook
	client     *http.Client
	wake       chan struct{} // depth one: it says only "look again"
	pause      time.Duration
	retryAfter time.Duration // requested by the last failed response
	sent       uint64        // the last event that was sent, or that nobody wants
	saved      uint64        // what the file says
	file       *os.File
}

// New checks the secret.
func New(config Config) (*Sender, error) {
	signer, err := standardwebhooks.NewWebhook(config.Secret)
	if err != nil {
		return nil, fmt.Errorf("secret: is not whsec_ and base64: %w", cairn.ErrInvalid) // what the library says may show part of it
	}
	if config.Report == nil {
		config.Report = func(error) {}
	}
	return &Sender{
		config: config, signer: signer, wake: make(chan struct{}, 1), pause: config.Pause,
		client: &http.Client{Timeout: answerTime, CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse }},
	}, nil
}

// Wake says that there may be new events. It does not block.
func (s *Sender) Wake() {
	select {
	case s.wake <- struct{}{}:
	default:
	}
}

// Run sends until the context ends or the receiver is gone. The first time it begins with what happens from then on, and later where it has stopped.
func (s *Sender) Run(ctx context.Context) {
	if err := s.open(); err != nil {
		s.config.Logger.Error("webhook: no event is sent until the server is started again, because the last one cannot be kept", "error", err)
		s.config.Report(err)
		return
	}
	defer s.file.Close()
	failing := false
	for ctx.Err() == nil {
		err := s.catchUp(ctx)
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
			s.tell(err)
		}
		if err == nil {
			select {
			case <-s.wake:
			case <-ctx.Done():
			}
			continue
		}
		select {
		case <-time.After(max(s.pause, s.retryAfter)):
			s.pause, s.retryAfter = min(2*s.pause, longestPause), 0
		case <-ctx.Done():
		}
	}
}

// open reads which event was the last.
func (s *Sender) open() (err error) {
	if s.file, err = os.OpenFile(s.config.File, os.O_RDWR|os.O_CREATE, 0o600); err != nil {
		return err
	}
	switch _, err = fmt.Fscan(s.file, &s.sent); {
	case errors.Is(err, io.EOF): // there was none
		s.sent = s.config.Log().LastEvent()
		err = s.save()
	case err != nil:
		err = fmt.Errorf("%s: has no number; delete the file to begin with new events: %w", s.config.File, err)
	}
	s.saved = s.sent
	if err != nil {
		return errors.Join(err, s.file.Close())
	}
	return nil
}

// save needs no second file: a disk writes the few bytes whole or not at all.
func (s *Sender) save() error {
	if _, err := s.file.WriteAt(fmt.Appendf(nil, "%020d\n", s.sent), 0); err != nil {
		return err
	}
	s.saved = s.sent
	return s.file.Sync()
}

func (s *Sender) tell(err error) {
	if err != nil {
		s.config.Logger.Warn("webhook: events wait, and are sent as soon as possible", "error", err)
		return
	}
	s.config.Logger.Info("webhook: all events were sent")
}

// catchUp sends all events that the node knows.
func (s *Sender) catchUp(ctx context.Context) error {
	log := s.config.Log()
	if last := log.LastEvent(); s.sent > last { // the cluster was restored from a backup
		s.sent = last
	}
	for e := range log.Events(s.sent) {
		if e.Seq > s.sent+1 { // each project evicts its own events, so gaps can be anywhere
			if err := s.tellMissed(ctx, s.sent+1, e.Seq-1); err != nil {
				return err
			}
		}
		if s.wants(e.Kind) {
			data, err := s.config.Data(e)
			if err != nil {
				return err
			}
			if err := s.post(ctx, fmt.Sprintf("%d-%d", e.Seq, e.At), e.Kind, time.Unix(0, e.At), data); err != nil {
				return err
			}
		}
		s.sent = e.Seq
		if s.wants(e.Kind) || s.sent-s.saved >= unsaved {
			if err := s.save(); err != nil {
				return err
			}
		}
	}
	return nil
}

// tellMissed says which events are forgotten: the receiver did not answer for that long.
func (s *Sender) tellMissed(ctx context.Context, from, to uint64) error {
	data, err := json.Marshal(struct {
		Message string `json:"message"`
	}{fmt.Sprintf("events %d to %d were not sent, and the cluster no longer has them", from, to)})
	if err != nil {
		return err
	}
	if err := s.post(ctx, fmt.Sprintf("missed-%d-%d", from, to), "events.missed", time.Now(), data); err != nil {
		return err
	}
	s.sent = to
	return s.save()
}

func (s *Sender) wants(kind string) bool {
	return len(s.config.Kinds) == 0 || slices.ContainsFunc(s.config.Kinds, func(pattern string) bool { return Matches(pattern, kind) })
}

// Matches reports whether a pattern such as pool.* has a kind of events.
func Matches(pattern, kind string) bool {
	ok, err := path.Match(pattern, kind)
	return ok && err == nil
}

// post returns nil when the receiver has taken the message.
func (s *Sender) post(ctx context.Context, id, kind string, at time.Time, data json.RawMessage) error {
	body, err := json.Marshal(struct {
		Type      string          `json:"type"`
		Timestamp time.Time       `json:"timestamp"`
		Data      json.RawMessage `json:"data"`
	}{kind, at.UTC(), data})
	if err != nil {
		return err
	}
	answer, err := s.send(ctx, id, body)
	if wrapped, ok := errors.AsType[*url.Error](err); ok {
		err = wrapped.Err // without the URL, which may be secret
	}
	if err != nil {
		return err
	}
	defer answer.Body.Close()
	_, _ = io.CopyN(io.Discard, answer.Body, 64<<10) // so that the connection can be used again
	if answer.StatusCode == http.StatusGone {
		return ErrGone
	}
	if answer.StatusCode/100 != 2 {
		s.retryAfter = parseRetryAfter(answer.Header.Get("Retry-After"))
		return fmt.Errorf("the receiver answers %s: %w", answer.Status, cairn.ErrUnavailable)
	}
	s.pause = s.config.Pause
	s.config.Report(nil)
	return nil
}

// parseRetryAfter reads seconds or a date (RFC 9110, section 10.2.3). Anything else is 0.
func parseRetryAfter(value string) time.Duration {
	if seconds, err := strconv.ParseUint(value, 10, 32); err == nil || errors.Is(err, strconv.ErrRange) {
		return min(time.Duration(seconds)*time.Second, maxRetryAfter)
	}
	if at, err := http.ParseTime(value); err == nil {
		return min(time.Until(at), maxRetryAfter)
	}
	return 0
}

func (s *Sender) send(ctx context.Context, id string, body []byte) (*http.Response, error) {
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
