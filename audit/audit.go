// Package audit logs one line for each requested change and each rejected request. Logging never
// blocks a request. If the disk is full or hangs, the log drops entries and records how many.
package audit

import (
	"context"
	"errors"
	"log/slog"
	"sync"
	"time"
)

// OK is the outcome of a successful request.
const OK = "ok"

const (
	queueSize           = 1024 // maximum number of entries waiting to be written
	maxRejectionsPerSec = 50   // rate limit, because any client can cause unlimited rejections
	closeTimeout        = 5 * time.Second
	maxValueLen         = 256 // maximum bytes per logged value; a rejected request can contain values of any length
)

// Entry records the caller, the call and the outcome of one request. It contains no secrets.
type Entry struct {
	User    string
	Role    string
	Address string
	Via     string
	Call    string
	// Resource identifies the target of the call. Its keys are the names of request fields.
	Resource map[string]string
	Outcome  string // OK or the error code
	Token    string // ID of the API token that was used, if any
	Request  string // idempotency token, which is the same for retries
	Refused  bool   // the request was rejected and changed nothing; such entries are rate-limited
}

type timedEntry struct {
	Entry
	at time.Time
}

// Log writes audit entries asynchronously. It is safe for concurrent use.
type Log struct {
	handler slog.Handler
	file    *lazyFile // audit log file; nil if entries go to the server's log
	logger  *slog.Logger

	entries chan timedEntry
	reopen  chan struct{}
	closing chan struct{}
	closed  chan struct{}
	once    sync.Once

	mu         sync.Mutex
	second     int64
	rejections int   // number of rejections in the current second
	omitted    int   // number of dropped entries not yet reported
	err        error // result of the last write
}

// Open starts an audit log. Entries go to the file at path as JSON, or to logger if path is empty.
// Errors in writing the file are reported to logger.
func Open(path string, logger *slog.Logger) *Log {
	l := &Log{
		handler: logger.Handler(), logger: logger,
		entries: make(chan timedEntry, queueSize), reopen: make(chan struct{}, 1), closing: make(chan struct{}), closed: make(chan struct{}),
	}
	if path != "" {
		l.file = &lazyFile{path: path}
		l.handler = slog.NewJSONHandler(l.file, &slog.HandlerOptions{ReplaceAttr: dropLevelAttr})
	}
	go l.writeLoop()
	return l
}

func dropLevelAttr(groups []string, a slog.Attr) slog.Attr {
	if len(groups) == 0 && a.Key == slog.LevelKey {
		return slog.Attr{}
	}
	return a
}

// Write queues an entry without blocking.
func (l *Log) Write(e Entry) {
	now := time.Now()
	l.mu.Lock()
	defer l.mu.Unlock()
	if second := now.Unix(); second != l.second {
		l.second, l.rejections = second, 0
	}
	if e.Refused {
		if l.rejections++; l.rejections > maxRejectionsPerSec {
			l.omitted++
			return
		}
	}
	select {
	case l.entries <- timedEntry{e, now}:
	default:
		l.omitted++
	}
}

// Reopen makes the log reopen its file, creating it if needed. Call it after log rotation has
// renamed or removed the file.
func (l *Log) Reopen() {
	select {
	case l.reopen <- struct{}{}:
	default:
	}
}

// Close flushes the queued entries. It gives up after closeTimeout if the disk hangs.
func (l *Log) Close() {
	l.once.Do(func() { close(l.closing) })
	select {
	case <-l.closed:
	case <-time.After(closeTimeout):
	}
}

func (l *Log) writeLoop() {
	defer close(l.closed)
	tick := time.NewTicker(time.Second)
	defer tick.Stop()
	failing := false
	for {
		var err error
		select {
		case e := <-l.entries:
			err = l.writeEntry(e)
		case <-tick.C:
			err = l.logDroppedEntryCount()
		case <-l.reopen:
			l.file.close()
			continue
		case <-l.closing:
			for len(l.entries) > 0 {
				_ = l.writeEntry(<-l.entries) // writeEntry counts a failed write as an omitted entry.
			}
			_ = l.logDroppedEntryCount() // there is nowhere left to report a failure
			l.file.close()
			return
		}
		if err != nil && !failing {
			l.logger.Error("audit log cannot be written; the server continues and counts missing entries", "error", err)
		}
		failing = err != nil
	}
}

// writeEntry writes one entry. If that fails, it counts the entry as omitted.
func (l *Log) writeEntry(e timedEntry) error {
	record := slog.NewRecord(e.at, slog.LevelInfo, "audit", 0)
	resource := make([]any, 0, len(e.Resource))
	for _, name := range resourceFields {
		if value := e.Resource[name]; value != "" {
			resource = append(resource, truncatedAttr(name, value))
		}
	}
	if path := e.Resource[pathField]; path != "" {
		resource = append(resource, truncatedAttr(pathField, path))
	}
	record.AddAttrs(truncatedAttr("user", e.User), truncatedAttr("role", e.Role), truncatedAttr("address", e.Address), truncatedAttr("via", e.Via),
		truncatedAttr("call", e.Call), slog.Group("resource", resource...), truncatedAttr("outcome", e.Outcome), truncatedAttr("request", e.Request))
	if e.Token != "" {
		record.AddAttrs(truncatedAttr("token", e.Token))
	}
	err := l.writeRecord(record)
	if err != nil {
		l.mu.Lock()
		defer l.mu.Unlock()
		l.omitted++
	}
	return err
}

func truncatedAttr(name, value string) slog.Attr {
	return slog.String(name, value[:min(len(value), maxValueLen)])
}

// logDroppedEntryCount logs the number of entries dropped since its last successful call.
func (l *Log) logDroppedEntryCount() error {
	l.mu.Lock()
	omitted := l.omitted
	l.mu.Unlock()
	if omitted == 0 {
		return nil
	}
	record := slog.NewRecord(time.Now(), slog.LevelWarn, "audit entries omitted", 0)
	record.AddAttrs(slog.Int("omitted", omitted))
	err := l.writeRecord(record)
	if err == nil {
		l.mu.Lock()
		defer l.mu.Unlock()
		l.omitted -= omitted
	}
	return err
}

func (l *Log) writeRecord(record slog.Record) error {
	if !l.handler.Enabled(context.Background(), record.Level) {
		return nil
	}
	err := l.handler.Handle(context.Background(), record)
	l.mu.Lock()
	defer l.mu.Unlock()
	l.err = err
	return err
}

// Err returns the reason why entries are not being written, or nil.
func (l *Log) Err() error {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.err == nil && len(l.entries) == queueSize {
		return errors.New("audit log: the disk does not keep up, so entries are omitted")
	}
	return l.err
}
