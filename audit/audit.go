// Package audit writes one line for each change that somebody asked for, and for each request that was refused. It never holds a request up: a
// disk that is full or does not answer costs lines, and the log says how many.
package audit

import (
	"context"
	"errors"
	"log/slog"
	"sync"
	"time"
)

// OK is the outcome of a request that was carried out.
const OK = "ok"

const (
	waiting        = 1024 // entries that wait for the disk
	refusalsPerSec = 50   // anybody can be refused as often as he likes
	closeTimeout   = 5 * time.Second
	longest        = 256 // of a text: names are shorter, but a refused request can hold anything
)

// Entry is who asked for what, and what became of it. It holds no secret.
type Entry struct {
	User    string
	Role    string
	Address string
	Via     string
	Call    string
	// Resource is what the call was about, by the names of the request's fields.
	Resource map[string]string
	Outcome  string // OK, or the code of the error
	Token    string // ID of the API token that was used, if any
	Request  string // idempotency token: a retry has the same
	Refused  bool   // certainly nothing was changed; only so many of these are written per second
}

type stamped struct {
	Entry
	at time.Time
}

// Log is safe for concurrent use.
type Log struct {
	handler slog.Handler
	file    *file // nil: the entries go to the server's log
	logger  *slog.Logger

	entries chan stamped
	reopen  chan struct{}
	closing chan struct{}
	closed  chan struct{}
	once    sync.Once

	mu       sync.Mutex
	second   int64
	refusals int   // in this second
	omitted  int   // not written, and not told yet
	err      error // of the last write
}

// Open starts a log. Entries go to the file of that path, as JSON, or to the logger if it is "". The logger also hears when the file cannot be written.
func Open(path string, logger *slog.Logger) *Log {
	l := &Log{
		handler: logger.Handler(), logger: logger,
		entries: make(chan stamped, waiting), reopen: make(chan struct{}, 1), closing: make(chan struct{}), closed: make(chan struct{}),
	}
	if path != "" {
		l.file = &file{path: path}
		l.handler = slog.NewJSONHandler(l.file, &slog.HandlerOptions{ReplaceAttr: withoutLevel})
	}
	go l.run()
	return l
}

func withoutLevel(groups []string, a slog.Attr) slog.Attr {
	if len(groups) == 0 && a.Key == slog.LevelKey {
		return slog.Attr{}
	}
	return a
}

// Write adds an entry. It does not wait.
func (l *Log) Write(e Entry) {
	now := time.Now()
	l.mu.Lock()
	defer l.mu.Unlock()
	if second := now.Unix(); second != l.second {
		l.second, l.refusals = second, 0
	}
	if e.Refused {
		if l.refusals++; l.refusals > refusalsPerSec {
			l.omitted++
			return
		}
	}
	select {
	case l.entries <- stamped{e, now}:
	default:
		l.omitted++
	}
}

// Reopen makes the file anew if it was renamed or removed, for programs that rotate logs.
func (l *Log) Reopen() {
	select {
	case l.reopen <- struct{}{}:
	default:
	}
}

// Close writes what waits, if the disk answers.
func (l *Log) Close() {
	l.once.Do(func() { close(l.closing) })
	select {
	case <-l.closed:
	case <-time.After(closeTimeout):
	}
}

func (l *Log) run() {
	defer close(l.closed)
	tick := time.NewTicker(time.Second)
	defer tick.Stop()
	failing := false
	for {
		var err error
		select {
		case e := <-l.entries:
			err = l.put(e)
		case <-tick.C:
			err = l.tellOmitted()
		case <-l.reopen:
			l.file.close()
			continue
		case <-l.closing:
			for len(l.entries) > 0 {
				_ = l.put(<-l.entries) // what is lost is counted
			}
			_ = l.tellOmitted() // nothing is left to tell it to
			l.file.close()
			return
		}
		if err != nil && !failing {
			l.logger.Error("audit log cannot be written; the server continues and counts missing entries", "error", err)
		}
		failing = err != nil
	}
}

// put writes one entry, or counts it.
func (l *Log) put(e stamped) error {
	record := slog.NewRecord(e.at, slog.LevelInfo, "audit", 0)
	resource := make([]any, 0, len(e.Resource))
	for _, name := range fields {
		if value := e.Resource[name]; value != "" {
			resource = append(resource, text(name, value))
		}
	}
	record.AddAttrs(text("user", e.User), text("role", e.Role), text("address", e.Address), text("via", e.Via),
		text("call", e.Call), slog.Group("resource", resource...), text("outcome", e.Outcome), text("request", e.Request))
	if e.Token != "" {
		record.AddAttrs(text("token", e.Token))
	}
	err := l.handle(record)
	if err != nil {
		l.mu.Lock()
		defer l.mu.Unlock()
		l.omitted++
	}
	return err
}

func text(name, value string) slog.Attr { return slog.String(name, value[:min(len(value), longest)]) }

// tellOmitted writes how many entries are missing here.
func (l *Log) tellOmitted() error {
	l.mu.Lock()
	omitted := l.omitted
	l.mu.Unlock()
	if omitted == 0 {
		return nil
	}
	record := slog.NewRecord(time.Now(), slog.LevelWarn, "audit entries omitted", 0)
	record.AddAttrs(slog.Int("omitted", omitted))
	err := l.handle(record)
	if err == nil {
		l.mu.Lock()
		defer l.mu.Unlock()
		l.omitted -= omitted
	}
	return err
}

func (l *Log) handle(record slog.Record) error {
	if !l.handler.Enabled(context.Background(), record.Level) {
		return nil
	}
	err := l.handler.Handle(context.Background(), record)
	l.mu.Lock()
	defer l.mu.Unlock()
	l.err = err
	return err
}

// Err returns why entries are not being written, or nil.
func (l *Log) Err() error {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.err == nil && len(l.entries) == waiting {
		return errors.New("audit log: the disk does not keep up, so entries are omitted")
	}
	return l.err
}
