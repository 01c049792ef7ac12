package samba

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
)

const (
	// conversionWait is how long Export waits for a conversion, which then continues alone.
	conversionWait = 5 * time.Second
	// A failed conversion is repeated after a pause that doubles between these limits.
	minConversionPause = time.Minute
	maxConversionPause = 24 * time.Hour
	// While files are exposed, each pause is this many times as long as the walk before it.
	exposedPauseFactor = 100
)

// conversions runs one goroutine for each export whose permissions are being converted.
type conversions struct {
	mu   sync.Mutex
	jobs map[drivers.ExportID]*conversion
}

type conversion struct {
	cancel context.CancelFunc
	done   chan struct{}
}

// start calls run in the background, after the export's previous conversion has stopped.
func (c *conversions) start(id drivers.ExportID, run func(context.Context)) {
	c.mu.Lock()
	defer c.mu.Unlock()
	ctx, cancel := context.WithCancel(context.Background())
	previous, job := c.jobs[id], &conversion{cancel, make(chan struct{})}
	c.jobs[id] = job
	go func() {
		defer close(job.done)
		defer cancel()
		if previous != nil {
			previous.cancel()
			<-previous.done
		}
		run(ctx)
		c.mu.Lock()
		defer c.mu.Unlock()
		if c.jobs[id] == job {
			delete(c.jobs, id)
		}
	}()
}

// stop cancels the conversions of the exports, and waits until they have closed their files.
func (c *conversions) stop(ctx context.Context, ids ...drivers.ExportID) error {
	var stopping []*conversion
	c.mu.Lock()
	for _, id := range ids {
		if job := c.jobs[id]; job != nil {
			job.cancel()
			stopping = append(stopping, job)
		}
	}
	c.mu.Unlock()
	for _, job := range stopping {
		select {
		case <-job.done:
		case <-ctx.Done():
			return fmt.Errorf("conversion of permissions: waits for the disk: %w", cairn.ErrTimeout)
		}
	}
	return nil
}

// updateConversion starts the conversion of an export that is writable and has rules, and stops
// that of any other. A slow or failed conversion does not fail the export: that would lock users
// out of a large or full share.
func (e *Exporter) updateConversion(ctx context.Context, name string, spec drivers.ExportSpec) error {
	e.mu.Lock() // Unexport either sees the conversion, or has already withdrawn the export.
	current, wanted := e.desiredSettings(name)
	if !wanted || current.readOnly {
		e.mu.Unlock()
		return e.stopConversion(ctx, spec.ID)
	}
	wait, endWait := context.WithTimeout(ctx, conversionWait)
	defer endWait()
	e.conversions.start(spec.ID, func(ctx context.Context) { e.convertUntilDone(ctx, spec, current, endWait) })
	e.mu.Unlock()
	<-wait.Done()
	return nil
}

// stopConversion ends an export's conversion, and its warning.
func (e *Exporter) stopConversion(ctx context.Context, id drivers.ExportID) error {
	defer e.warn(id, nil)
	return e.conversions.stop(ctx, id)
}

func (e *Exporter) warn(id drivers.ExportID, warning error) {
	if e.config.Warn != nil && id.Snapshot == "" {
		e.config.Warn(id.Replica, warning)
	}
}

// convertUntilDone repeats a conversion while it fails or finds exposed files. It calls endWait once
// Export has no reason to wait any longer.
func (e *Exporter) convertUntilDone(ctx context.Context, spec drivers.ExportSpec, s settings, endWait func()) {
	for attempt, backoff := 1, minConversionPause; ; attempt++ {
		started := time.Now()
		rootErr := e.prepareRoot(spec, s)
		result, err := convertPermissions(ctx, s.root, e.config.Cluster, spec.Share, s.access, func(isUsable bool) {
			if attempt == 1 {
				e.warn(spec.ID, errors.New("the access lists of existing files are still being converted; until then, closing a folder can leave its files open"))
			}
			if isUsable { // A repair delays neither a failover nor the start after an upgrade.
				endWait()
			}
		})
		if err == nil && len(s.access.homeOwners) > 0 {
			err = guardHomes(s.root)
		}
		if s.modules.hasForkFiles {
			err = errors.Join(err, copyForks(ctx, s.root, func() {
				e.warn(spec.ID, errors.New("existing resource forks are still being converted; until then, Macs miss some of them"))
			}))
		}
		if ctx.Err() != nil {
			endWait()
			return
		}
		if err == nil && result.changes > 0 {
			e.config.Logger.Info("samba: converted the permissions of existing files", "share", spec.Share, "changes", result.changes)
		}
		if result.private > 0 && attempt == 1 {
			e.config.Logger.Warn("samba: files that not every user could read stay private", "share", spec.Share, "files", result.private)
		}
		pause := min(max(minConversionPause, exposedPauseFactor*time.Since(started)), maxConversionPause)
		switch {
		case err != nil:
			pause, backoff = backoff, min(2*backoff, maxConversionPause)
			e.config.Logger.Warn("samba: cannot convert the permissions of existing files", "share", spec.Share, "error", err, "retry", pause)
			err = fmt.Errorf("existing files cannot be converted, so users may be denied access, and closing a folder can leave its files open: %w", err)
		case result.closed > 0:
			err = fmt.Errorf("files or folders of a Unix group stay closed to the share's users: %d, such as %s; only an administrator of the share can open them", result.closed, result.firstClosed)
		case result.exposed > 0:
			err = fmt.Errorf("files or folders give Everyone full control, even if their folder is closed: %d, such as %s", result.exposed, result.firstExposed)
		}
		e.warn(spec.ID, cmp.Or(rootErr, err))
		var again <-chan time.Time
		if endWait(); err != nil {
			again = time.After(pause)
		}
		if !e.watchRoot(ctx, spec, s, err, rootErr, again) {
			return
		}
	}
}
