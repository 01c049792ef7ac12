package pools

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers/pooldir"
	"github.com/cairn-storage/cairn/drivers/record"
)

// A copy of a pool's disk has the pool's ownership tag, and so has a disk that was replaced. Serving
// it would silently undo acknowledged writes. So the node writes the time of the last use to the
// pool's directory, and then to its data directory, like the event counter of a RAID member. After
// any crash, the disk's time is at least the recorded one. A disk with an earlier time is outdated.
//
// The time only has to increase, so a wrong clock does no harm.
const (
	lastUseFile = ".cairn-last-use" // in the pool's directory
	lastUseDir  = "pools-last-use"  // in the data directory; has a file for each pool

	lastUseInterval = 30 * time.Second // at a timeout scale of 1
	lastUseTimeout  = time.Second      // for the write at shutdown
)

// outdatedError says that a disk lacks writes which the node has made to its pool.
type outdatedError struct{ error }

func (p *Pool) lastUseRecord() string { return filepath.Join(p.dataDir, lastUseDir, p.Config.Name) }

// readTime returns the zero time if the file does not exist.
func readTime(path string) (time.Time, error) {
	data, err := record.ReadFile(path)
	if err != nil || data == nil {
		return time.Time{}, err
	}
	at, err := time.Parse(time.RFC3339Nano, strings.TrimSpace(string(data)))
	if err != nil {
		return at, fmt.Errorf("%s is damaged", path)
	}
	return at, nil
}

// checkCurrent returns the later of the two times, and an error unless the disk is known to be current.
func (p *Pool) checkCurrent() (latest time.Time, _ error) {
	recorded, recordErr := readTime(p.lastUseRecord())
	onDisk, diskErr := readTime(filepath.Join(p.Config.Path, lastUseFile))
	if latest = recorded; onDisk.After(recorded) {
		latest = onDisk
	}
	switch {
	case recordErr != nil, diskErr != nil && !recorded.IsZero():
		return latest, fmt.Errorf("it may be an outdated copy, because %w; if it is the current disk, delete %s", cmp.Or(recordErr, diskErr), p.lastUseRecord())
	case onDisk.IsZero() && !recorded.IsZero(): // After a rollback, that release may have replaced the disk.
		return latest, outdatedError{fmt.Errorf("%s has an outdated copy of the disk, from an earlier release; if it is the current disk, delete %s", p.Config.Path, p.lastUseRecord())}
	case onDisk.Before(recorded):
		return latest, outdatedError{fmt.Errorf("%s has an outdated copy of the disk, from %s; the pool was in use until %s", p.Config.Path, onDisk.Format(time.RFC3339), recorded.Format(time.RFC3339))}
	}
	return latest, nil
}

// writeLastUse makes all other copies of the disk outdated, including those that were used until latest.
func (p *Pool) writeLastUse(latest time.Time) error {
	at := time.Now().Round(0)
	if !at.After(latest) {
		at = latest.Add(time.Nanosecond)
	}
	text := []byte(at.UTC().Format(time.RFC3339Nano) + "\n")
	if err := record.WriteFile(filepath.Join(p.Config.Path, lastUseFile), text, 0o600); err != nil {
		return err
	}
	if err := os.MkdirAll(filepath.Dir(p.lastUseRecord()), 0o700); err != nil {
		return err
	}
	return record.WriteFile(p.lastUseRecord(), text, 0o600)
}

// admitDisk rejects an outdated disk of a used pool. Any disk can become that of a new or replaced one.
func (p *Pool) admitDisk(wasUsed bool) error {
	if p.Config.Path == "" || errors.Is(pooldir.Check(p.Config.Path, p.ID), pooldir.ErrNoMark) {
		return nil // The driver does not keep its pool in a directory.
	}
	p.hasLastUse = true
	latest, checkErr := p.checkCurrent()
	if checkErr != nil && wasUsed {
		return fmt.Errorf("%v: %w", checkErr, cairn.ErrUnavailable)
	}
	// A current disk must open although it is full or read-only. watchLastUse logs the error.
	if err := p.writeLastUse(latest); err != nil && checkErr != nil {
		return fmt.Errorf("record the pool's new disk: %w", err)
	}
	return nil
}

// renewLastUse never writes to an empty mount point, or to a copy that has taken the disk's place.
func (p *Pool) renewLastUse() error {
	if p.MissingDiskError() != nil || !p.hasLastUse || !p.Fault().Healthy() || !p.renewing.TryLock() {
		return nil
	}
	defer p.renewing.Unlock()
	if err := pooldir.Check(p.Config.Path, p.ID); err != nil {
		return err
	}
	latest, err := p.checkCurrent()
	if err != nil {
		return err
	}
	return p.writeLastUse(latest)
}

// renewLastUseUntil does not wait for a disk that hangs after ctx is done.
func (p *Pool) renewLastUseUntil(ctx context.Context) error {
	result := make(chan error, 1)
	go func() { result <- p.renewLastUse() }()
	select {
	case err := <-result:
		return err
	case <-ctx.Done():
		return nil
	}
}

// watchLastUse renews the time of the last use until ctx is done. It calls changed if an outdated copy
// has been mounted in the disk's place, which is a fault until the next start.
func (p *Pool) watchLastUse(ctx context.Context, timeoutScale int, changed func(), logger *slog.Logger) {
	ticker := time.NewTicker(lastUseInterval * time.Duration(max(1, timeoutScale)))
	defer ticker.Stop()
	for hasFailed := false; ; {
		select {
		case <-ticker.C:
		case <-ctx.Done():
			return
		}
		err := p.renewLastUseUntil(ctx)
		if _, ok := errors.AsType[outdatedError](err); ok {
			logger.Error("pool has failed", "pool", p.Config.Name, "error", err)
			p.outdated.Store(&cairn.Fault{Code: cairn.FaultDisk, Message: err.Error() + "; stop the server, and mount the current disk"})
			changed()
			return
		}
		if err != nil && !hasFailed {
			logger.Warn("cannot record the use of the pool, so a copy of its disk that is made now would count as current", "pool", p.Config.Name, "error", err)
		}
		hasFailed = err != nil
	}
}
