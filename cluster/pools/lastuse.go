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
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/pooldir"
	"github.com/cairn-storage/cairn/drivers/record"
)

// A copy of a pool's disk has the pool's ownership tag, and so has a disk that was replaced. Serving
// it would silently undo acknowledged writes. So the node writes the time of the last use to the
// pool's disk, and then to its data directory, like the event counter of a RAID member. After
// any crash, the disk's time is at least the recorded one. A disk with an earlier time is outdated.
//
// The time only has to increase, so a wrong clock does no harm.
const (
	lastUseFile = ".cairn-last-use" // in the pool's directory
	lastUseDir  = "pools-last-use"  // in the data directory; has a file for each pool

	// lastUseLayout is RFC 3339 with a fixed width, so that times also sort as text.
	lastUseLayout = "2006-01-02T15:04:05.000000000Z"

	lastUseInterval = 30 * time.Second // at a timeout scale of 1
	lastUseTimeout  = time.Second      // for the write at shutdown
	// LVM and ZFS run tools, and ZFS waits for a commit and adds a line to the zpool's history.
	toolLastUseInterval = time.Minute
	toolLastUseTimeout  = 5 * time.Second
	// admitTimeout limits the check of a disk that has just been opened.
	admitTimeout = time.Minute
)

// lastUseStore keeps the time on a pool's disk. Both methods fail unless the disk has the pool's
// ownership tag. Drivers without a directory implement it.
type lastUseStore interface {
	// ReadLastUse returns "" if the disk certainly has no time.
	ReadLastUse(ctx context.Context) (string, error)
	// WriteLastUse returns once the time is durable.
	WriteLastUse(ctx context.Context, at string) error
}

// lastUseInDir is the lastUseStore of a pool in a directory.
type lastUseInDir struct {
	path string
	pool cairn.PoolID
}

func (d lastUseInDir) ReadLastUse(context.Context) (string, error) {
	if err := pooldir.Check(d.path, d.pool); err != nil {
		return "", err
	}
	return readLastUseFile(filepath.Join(d.path, lastUseFile))
}

func (d lastUseInDir) WriteLastUse(_ context.Context, at string) error {
	if err := pooldir.Check(d.path, d.pool); err != nil {
		return err
	}
	return record.WriteFile(filepath.Join(d.path, lastUseFile), []byte(at+"\n"), 0o600)
}

// findLastUseStore returns nil for a driver that has no disk.
func (p *Pool) findLastUseStore(driver drivers.Pool) lastUseStore {
	if store, ok := driver.(lastUseStore); ok {
		return store
	}
	if p.Config.Path == "" || errors.Is(pooldir.Check(p.Config.Path, p.ID), pooldir.ErrNoMark) {
		return nil
	}
	return lastUseInDir{p.Config.Path, p.ID}
}

// outdatedError says that a disk lacks writes which the node has made to its pool.
type outdatedError struct{ error }

func (p *Pool) lastUseRecord() string { return filepath.Join(p.dataDir, lastUseDir, p.Config.Name) }

// readLastUseFile returns "" only if the file does not exist.
func readLastUseFile(path string) (string, error) {
	data, err := record.ReadFile(path)
	if err != nil || data == nil {
		return "", err
	}
	text := strings.TrimSpace(string(data))
	if _, err := time.Parse(time.RFC3339Nano, text); err != nil {
		return "", fmt.Errorf("%s is damaged", path)
	}
	return text, nil
}

// parseLastUse converts the result of a read. It returns the zero time for "".
func parseLastUse(text string, err error) (time.Time, error) {
	if err != nil || text == "" {
		return time.Time{}, err
	}
	at, err := time.Parse(time.RFC3339Nano, text)
	if err != nil {
		return at, fmt.Errorf("its time of last use, %q, is damaged", text)
	}
	return at, nil
}

// checkCurrent returns the later of the two times, and an error unless the disk is known to be current.
func (p *Pool) checkCurrent(ctx context.Context) (latest time.Time, _ error) {
	recorded, recordErr := parseLastUse(readLastUseFile(p.lastUseRecord()))
	onDisk, diskErr := parseLastUse(p.lastUse.ReadLastUse(ctx))
	if latest = recorded; onDisk.After(recorded) {
		latest = onDisk
	}
	place := cmp.Or(p.Config.Path, "the pool")
	switch {
	case recordErr != nil, diskErr != nil && !recorded.IsZero():
		return latest, fmt.Errorf("it may be an outdated copy, because %w; if it is the current disk, delete %s", cmp.Or(recordErr, diskErr), p.lastUseRecord())
	case onDisk.IsZero() && !recorded.IsZero(): // After a rollback, that release may have replaced the disk.
		return latest, outdatedError{fmt.Errorf("%s has an outdated copy of the disk, from an earlier release; if it is the current disk, delete %s", place, p.lastUseRecord())}
	case onDisk.Before(recorded):
		return latest, outdatedError{fmt.Errorf("%s has an outdated copy of the disk, from %s; the pool was in use until %s", place, onDisk.Format(time.RFC3339), recorded.Format(time.RFC3339))}
	}
	return latest, nil
}

// CheckDirectoryIsCurrent returns an error if a node would treat the pool in a directory as an
// outdated copy. It changes nothing, and the server may be running.
func CheckDirectoryIsCurrent(ctx context.Context, dataDir string, id cairn.PoolID, path string) error {
	_, name := id.Split()
	p := &Pool{ID: id, Config: Config{Name: name, Path: path}, dataDir: dataDir, lastUse: lastUseInDir{path, id}}
	_, err := p.checkCurrent(ctx)
	return err
}

// writeLastUse makes all other copies of the disk outdated, including those that were used until latest.
func (p *Pool) writeLastUse(ctx context.Context, latest time.Time) error {
	at := time.Now().Round(0)
	if !at.After(latest) {
		at = latest.Add(time.Nanosecond)
	}
	text := at.UTC().Format(lastUseLayout)
	if err := p.lastUse.WriteLastUse(ctx, text); err != nil {
		return err
	}
	if err := os.MkdirAll(filepath.Dir(p.lastUseRecord()), 0o700); err != nil {
		return err
	}
	return record.WriteFile(p.lastUseRecord(), []byte(text+"\n"), 0o600)
}

// admitDisk rejects an outdated disk of a used pool. Any disk can become that of a new or replaced one.
func (p *Pool) admitDisk(ctx context.Context, driver drivers.Pool, wasUsed bool) error {
	if p.failure.Load() == nil { // Otherwise the disk is opened again, and a renewal may still read the field.
		p.lastUse = p.findLastUseStore(driver)
	}
	if p.lastUse == nil {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, admitTimeout)
	defer cancel()
	latest, checkErr := p.checkCurrent(ctx)
	if checkErr != nil && wasUsed {
		return fmt.Errorf("%v: %w", checkErr, cairn.ErrUnavailable)
	}
	// A current disk must open although it is full or read-only. watchLastUse logs the error.
	if err := p.writeLastUse(ctx, latest); err != nil && checkErr != nil {
		return fmt.Errorf("record the pool's new disk: %w", err)
	}
	return nil
}

// renewLastUse never writes to an empty mount point, or to a copy that has taken the disk's place.
func (p *Pool) renewLastUse(ctx context.Context) error {
	if p.MissingDiskError() != nil || p.lastUse == nil || !p.Fault().Healthy() || !p.renewing.TryLock() {
		return nil
	}
	defer p.renewing.Unlock()
	latest, err := p.checkCurrent(ctx)
	if err != nil {
		return err
	}
	return p.writeLastUse(ctx, latest)
}

// renewLastUseUntil does not wait for a disk that hangs after ctx is done.
func (p *Pool) renewLastUseUntil(ctx context.Context) error {
	result := make(chan error, 1)
	go func() { result <- p.renewLastUse(ctx) }()
	select {
	case err := <-result:
		return err
	case <-ctx.Done():
		return nil
	}
}

// lastUseTimes returns the interval between renewals, and the timeout of the one at shutdown.
func (p *Pool) lastUseTimes() (interval, timeout time.Duration) {
	if p.Config.Path == "" {
		return toolLastUseInterval, toolLastUseTimeout
	}
	return lastUseInterval, lastUseTimeout
}

// watchLastUse renews the time of the last use until ctx is done. It calls changed if an outdated copy
// has been mounted in the disk's place, which is a fault until the next start.
func (p *Pool) watchLastUse(ctx context.Context, timeoutScale int, changed func(), logger *slog.Logger) {
	interval, _ := p.lastUseTimes()
	ticker := time.NewTicker(interval * time.Duration(max(1, timeoutScale)))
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
			p.outdated.Store(&cairn.Fault{Code: cairn.FaultDisk, Message: err.Error() + "; stop the server, and attach the current disk"})
			changed()
			return
		}
		if err != nil && !hasFailed {
			logger.Warn("cannot record the use of the pool, so a copy of its disk that is made now would count as current", "pool", p.Config.Name, "error", err)
		}
		hasFailed = err != nil
	}
}
