// Package samba serves replicas and mounted snapshots over SMB 2 and 3, through an smbd that it starts, configures and supervises: the machine's
// own Samba and its users are left alone.
//
// After a start of Cairn nothing is served until it is exported again: smbd ends with Cairn, and another node may be the writer by now. Rules, root
// and epoch that a client has connected by hold until its process at the server has ended, so that is ended when they change.
//
// The package does not know how a pool keeps its directories. drivers.Guard is asked when something is exported, not on every request: whoever loses
// the right to serve has to call Fence.
package samba

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/calls"
	"github.com/cairn-storage/cairn/drivers/record"
)

// fencePatience is how long a fence waits for requests to end.
const fencePatience = 5 * time.Second

// Exporter implements drivers.Exporter. From the first Export until Close one goroutine keeps smbd running, and another refreshes the free space.
type Exporter struct {
	config Config
	server *server

	start   sync.Once
	cancel  context.CancelFunc
	running context.Context
	wg      sync.WaitGroup

	calls calls.Calls // one at a time for each service
	books
}

// books are what the exporter was told, and how far smbd has followed.
type books struct {
	mu       sync.Mutex // held while nothing is waited for
	record   *record.Record
	terms    map[drivers.ExportID]terms
	accounts map[string]Account // by name, as they were told last
	services map[string]service
	leaving  map[string]string  // the services whose clients may still be there, by door, which is gone
	mounts   map[string]place   // what is mounted for a service, or may be
	versions map[string]version // by the name of the snapshot
	doors    int
	space    map[string]string // the content of each service's space file

	revocations revocations
}

var (
	_ drivers.Exporter    = (*Exporter)(nil)
	_ drivers.PoolChecker = (*Exporter)(nil)
)

// New returns an exporter that serves nothing. Close it. Errors: cairn.ErrInvalid for a config, and those of its directories.
func New(config Config) (*Exporter, error) {
	if err := config.validate(); err != nil {
		return nil, fmt.Errorf("samba: %w", err)
	}
	dir, err := config.makeDir()
	if err != nil {
		return nil, fmt.Errorf("samba: %w", err)
	}
	e := &Exporter{
		config: config, server: &server{binary: config.Binary, dir: dir, port: config.Port, cluster: config.Cluster, logger: config.Logger},
		books: books{
			record: record.New(), terms: make(map[drivers.ExportID]terms), accounts: make(map[string]Account), services: make(map[string]service),
			leaving: make(map[string]string), mounts: make(map[string]place), versions: make(map[string]version),
			space: make(map[string]string),
		},
	}
	e.running, e.cancel = context.WithCancel(context.Background())
	return e, nil
}

// dirPrefix begins the names of directories that are removed whole.
const dirPrefix = "cairn-smb-"

// clearTimeout bounds how long it takes until the last process of an smbd of before has let go of a share.
const clearTimeout = 30 * time.Second

// makeDir makes the directory of smbd's files, and removes the one that a process before has left.
func (c Config) makeDir() (string, error) {
	link := filepath.Join(c.StateDir, "run")
	if err := os.MkdirAll(c.StateDir, 0o700); err != nil {
		return "", err
	}
	old, err := os.Readlink(link)
	switch {
	case errors.Is(err, fs.ErrNotExist):
	case err != nil:
		return "", err
	default:
		ctx, cancel := context.WithTimeout(context.Background(), clearTimeout)
		defer cancel()
		if !strings.HasPrefix(filepath.Base(old), dirPrefix) {
			return "", fmt.Errorf("%s: leads to %s, which is no directory of Cairn; remove the link: %w", link, old, cairn.ErrCorrupt)
		}
		if err := removeDir(ctx, old); err != nil {
			return "", err
		}
		if err := os.Remove(link); err != nil {
			return "", err
		}
	}
	dir, err := os.MkdirTemp(c.RunDir, dirPrefix)
	if err != nil {
		return "", err
	}
	// Each process of smbd has the rights of the user that it serves. Other users of the machine have no business there.
	err = errors.Join(os.Symlink(dir, link), os.Mkdir(filepath.Join(dir, doorsDir), 0o700), os.Mkdir(filepath.Join(dir, rootsDir), 0o711),
		os.Mkdir(filepath.Join(dir, versionsDir), 0o711),
		os.WriteFile(filepath.Join(dir, enterFile), []byte(enter), 0o600),
		os.Mkdir(filepath.Join(dir, spaceDir), 0o711), os.WriteFile(filepath.Join(dir, spaceDir, spaceScriptFile), []byte(spaceScript), 0o755),
		os.Chown(dir, 0, group), os.Chmod(dir, 0o710))
	return dir, err
}

// Close ends smbd, and returns when it has ended.
func (e *Exporter) Close() error {
	e.start.Do(func() {})
	e.cancel()
	e.wg.Wait()
	ctx, cancel := context.WithTimeout(context.Background(), clearTimeout)
	defer cancel()
	if err := removeDir(ctx, e.server.dir); err != nil {
		return fmt.Errorf("samba: %w", err) // the next one tries again
	}
	return os.Remove(filepath.Join(e.config.StateDir, "run"))
}

// PID is the smbd that listens for this exporter, 0 if none does.
func (e *Exporter) PID() int { smbd, _ := e.server.pids(); return smbd }

// CheckPool implements drivers.PoolChecker.
func (e *Exporter) CheckPool(info drivers.Info) error {
	if info.Enforcement != drivers.EnforcedByFileSystem && !e.config.IgnoreSize {
		return errors.New("the size of a share is not enforced there; to accept that, set smb.ignore_size = true")
	}
	return nil
}

// Export serves spec. Errors: cairn.ErrInvalid and cairn.ErrNotSupported for a spec or a rule that SMB cannot serve, cairn.ErrNotFound if Root is
// certainly absent, cairn.ErrStale for an epoch below the one that is served or fenced, cairn.ErrUnavailable, with what Samba says, if it does not
// run. The guard's error if it refuses.
func (e *Exporter) Export(ctx context.Context, spec drivers.ExportSpec) ([]cairn.ExportLocation, error) {
	if err := e.export(ctx, spec); err != nil {
		return nil, fmt.Errorf("export %s: %w", spec.ID, err)
	}
	if len(spec.Rules) == 0 && spec.Version != 0 {
		return nil, nil // only with the share
	}
	return e.config.locations(spec), nil
}

func (e *Exporter) export(ctx context.Context, spec drivers.ExportSpec) error {
	if err := e.validate(spec); err != nil {
		return err
	}
	admitted, err := e.config.audienceOf(spec.Rules, record.ReadOnly(spec))
	if err != nil {
		return err
	}
	if err := e.config.Guard.Check(spec.ID.Replica, spec.Epoch); err != nil {
		return err
	}
	var at place
	var limit quota
	err = calls.Within(ctx, func() (err error) {
		if at, err = e.placeOf(spec); err == nil {
			limit, err = quotaOf(spec)
		}
		return err
	})
	if err != nil {
		return err
	}
	err = e.change(ctx, record.Name(spec), func() error {
		if err := e.record.Put(spec); err != nil {
			return err
		}
		e.terms[spec.ID] = terms{at, spec.Epoch, spec.Fenced, admitted, limit}
		for _, account := range admitted.accounts() {
			e.accounts[account.Name] = account
		}
		return nil
	})
	if err != nil {
		return err
	}
	e.start.Do(func() {
		e.wg.Go(func() { e.server.run(e.running) })
		e.wg.Go(func() { e.refreshSpace(e.running) })
	})
	return e.server.up(ctx)
}

func (e *Exporter) validate(spec drivers.ExportSpec) error {
	switch {
	case record.Name(spec) == "":
		return fmt.Errorf("spec names no replica, or no share or snapshot by its UUID: %w", cairn.ErrInvalid)
	case !isPlain(spec.Root):
		return fmt.Errorf("root %q: %s: %w", spec.Root, wantPlain, cairn.ErrInvalid)
	case spec.Standby:
		return fmt.Errorf("standbys are not served over SMB: %w", cairn.ErrNotSupported)
	case spec.EnforceSize && !e.config.IgnoreSize:
		return fmt.Errorf("neither the pool nor Samba enforces the size of the share; use a file system with quotas, or set smb.ignore_size = true: %w", cairn.ErrNotSupported)
	}
	return nil
}

// placeOf is where the processes of clients find the files of an export. It leaves the root of a share to the users of shares, all of them, as far as
// Samba's access lists allow it, and to no other user of the machine.
func (e *Exporter) placeOf(spec drivers.ExportSpec) (place, error) {
	at := place{root: spec.Root, readOnly: record.ReadOnly(spec)}
	info, err := os.Stat(spec.Root)
	switch {
	case errors.Is(err, fs.ErrNotExist):
		return at, fmt.Errorf("root: %w: %w", cairn.ErrNotFound, err)
	case err != nil:
		return at, fmt.Errorf("root: %w", err)
	case !info.IsDir():
		return at, fmt.Errorf("root %s: is not a directory: %w", spec.Root, cairn.ErrInvalid)
	}
	stat := info.Sys().(*syscall.Stat_t)
	if !at.readOnly && (info.Mode().Perm() != 0o770 || stat.Gid != group) {
		if err := errors.Join(os.Chown(spec.Root, -1, group), os.Chmod(spec.Root, 0o770)); err != nil {
			return at, err
		}
	}
	at.point = filepath.Join(e.server.dir, rootsDir, fmt.Sprintf("%s-%x", record.Name(spec), stat.Dev))
	return at, nil
}

// Unexport takes the export away, and returns when the last of its requests has ended. cairn.ErrTimeout if that is not before ctx ends: the export is
// served to nobody any more, and is listed without rules; Unexport again waits again.
func (e *Exporter) Unexport(ctx context.Context, id drivers.ExportID) error {
	e.mu.Lock()
	entry, known := e.record.Entry(id)
	e.mu.Unlock()
	if !known {
		return nil
	}
	if err := e.change(ctx, record.Name(entry.Spec), func() error { e.record.Withdraw(id); return nil }); err != nil {
		return fmt.Errorf("unexport %s: %w", id, err)
	}
	e.mu.Lock()
	defer e.mu.Unlock()
	if entry, _ := e.record.Entry(id); entry.Withdrawn { // nobody has exported it again
		e.record.Remove(id)
		delete(e.terms, id)
	}
	return nil
}

// Fence refuses lower epochs from now on, and takes away what is served of one. It waits for no other call to keep clients out.
func (e *Exporter) Fence(ctx context.Context, id cairn.ReplicaID, below uint64) error {
	e.mu.Lock()
	withdrawn := e.record.Fence(id, below)
	e.mu.Unlock()
	if !withdrawn {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, fencePatience)
	defer cancel()
	if err := e.Unexport(ctx, drivers.ExportID{Replica: id}); err != nil {
		return fmt.Errorf("fence: %w", err)
	}
	return nil
}

// Exports lists what was exported, in order. What nobody reaches, because smbd does not run or is still giving it up, is listed without rules: exported
// again it is repaired, or the error says why not.
func (e *Exporter) Exports(context.Context) ([]drivers.ExportSpec, error) {
	smbd, group := e.server.pids()
	if _, err := sessions(e.server.dir, "", group); err != nil && group != 0 { // which forgets those that have ended
		return nil, fmt.Errorf("exports: %w", err)
	}
	e.mu.Lock()
	defer e.mu.Unlock()
	var list []drivers.ExportSpec
	for _, entry := range e.record.Entries() {
		if entry.Withdrawn || smbd == 0 || len(entry.Spec.Rules) > 0 && e.services[record.Name(entry.Spec)].door == "" {
			entry.Spec.Rules = nil
		}
		list = append(list, entry.Spec)
	}
	return list, nil
}
