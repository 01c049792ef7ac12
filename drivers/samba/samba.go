// Package samba exports replicas and mounted snapshots over SMB 2 and 3, through an smbd that it
// starts, configures and supervises. It does not touch the machine's own Samba or users.
//
// After Cairn starts, nothing is served until it is exported again, because smbd exits with Cairn
// and another node may have become the writer. A client's smbd process keeps the rules, root and
// epoch under which the client connected, so the exporter closes the connection when they change.
//
// The package does not depend on how a pool stores its directories. It checks drivers.Guard only in
// Export, not for each request, so the caller must call Fence when the node loses the right to
// serve.
package samba

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/calls"
	"github.com/cairn-storage/cairn/drivers/internal/daemon"
	"github.com/cairn-storage/cairn/drivers/record"
)

// fenceTimeout is how long Fence waits for in-flight requests.
const fenceTimeout = 5 * time.Second

// Exporter implements drivers.Exporter. From the first Export until Close one goroutine keeps smbd
// running, and another refreshes the free space.
type Exporter struct {
	config Config
	server *server

	daemon daemon.Switch

	calls       calls.Calls // serializes the operations on each smb.conf share
	conversions conversions
	recycling   conversions // the jobs that maintain recycle bins
	exportState
}

// exportState holds the requested exports and how far smbd has applied them.
type exportState struct {
	mu       sync.Mutex // guards the fields below; never held while waiting for smbd or clients
	record   *record.Record
	settings map[drivers.ExportID]settings
	accounts map[string]Account // the latest account for each name
	services map[string]service
	aliases  map[string]alias // by lowercase name
	// draining maps each revoked admission file to its smb.conf share, until the clients that
	// connected under that file are disconnected.
	draining map[string]section
	// mounts holds the bind mount of each smb.conf share. It is recorded before it is created.
	mounts          map[string]bindMount
	versions        map[string]version // mounted snapshots by export name
	lastAdmissionID int
	space           map[string]string     // contents of each smb.conf share's free-space file
	addressConfigs  map[netip.Addr]string // contents of each service address's configuration file
	isConfigCurrent bool                  // unset while smb.conf is missing, or may have a removed share

	revocations revocations
	logins      loginFiles
	limits      map[string]string // the stored share permissions, by the section's lowercase name

	domain        *Domain // nil for a standalone server
	domainFailure error   // see SetDomainFailure
	suspended     bool
	isDelayed     bool // see DelayStart
}

var (
	_ drivers.Exporter    = (*Exporter)(nil)
	_ drivers.PoolChecker = (*Exporter)(nil)
)

// New returns an exporter without exports. The caller must close it. New returns cairn.ErrInvalid
// for an invalid config, and an error if it cannot set up its directories.
func New(config Config) (*Exporter, error) {
	if err := config.validate(); err != nil {
		return nil, fmt.Errorf("samba: %w", err)
	}
	dir, err := config.createRunDir()
	if err != nil {
		return nil, fmt.Errorf("samba: %w", err)
	}
	e := &Exporter{
		config: config, server: &server{binary: config.Binary, dir: dir, port: config.Port, cluster: config.Cluster, logger: config.Logger},
		conversions: conversions{jobs: make(map[drivers.ExportID]*conversion)},
		recycling:   conversions{jobs: make(map[drivers.ExportID]*conversion)},
		exportState: exportState{
			record: record.New(), settings: make(map[drivers.ExportID]settings), accounts: make(map[string]Account), services: make(map[string]service),
			draining: make(map[string]section), mounts: make(map[string]bindMount), versions: make(map[string]version),
			space: make(map[string]string), aliases: make(map[string]alias), addressConfigs: make(map[netip.Addr]string),
			limits: make(map[string]string),
		},
	}
	e.daemon.Supervise = func(ctx context.Context) {
		var wg sync.WaitGroup
		wg.Go(func() { e.refreshSpaceLoop(ctx) })
		e.server.superviseDaemon(ctx)
		wg.Wait()
	}
	return e, nil
}

// dirPrefix starts the name of every runtime directory. Only such directories are removed
// recursively.
const dirPrefix = "cairn-smb-"

// cleanupTimeout limits the wait for an old smbd's processes to release their shares.
const cleanupTimeout = 30 * time.Second

// createRunDir creates smbd's runtime directory, and removes the one that an earlier process has
// left.
func (c Config) createRunDir() (string, error) {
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
		ctx, cancel := context.WithTimeout(context.Background(), cleanupTimeout)
		defer cancel()
		if !strings.HasPrefix(filepath.Base(old), dirPrefix) {
			return "", fmt.Errorf("%s: points to %s, which is not a Cairn directory; remove the link: %w", link, old, cairn.ErrCorrupt)
		}
		if err := removeRunDir(ctx, old); err != nil {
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
	// Each smbd process runs as the user that it serves, so the login group needs access. Other
	// users of the machine get none.
	err = errors.Join(os.Symlink(dir, link), os.Mkdir(filepath.Join(dir, admissionDir), 0o700), os.Mkdir(filepath.Join(dir, rootsDir), 0o711),
		os.Mkdir(filepath.Join(dir, versionsDir), 0o711), os.Mkdir(filepath.Join(dir, limitsDir), 0o700),
		os.WriteFile(filepath.Join(dir, preexecFile), []byte(preexecScript), 0o600),
		os.WriteFile(filepath.Join(dir, postexecFile), []byte(postexecScript), 0o600),
		os.Mkdir(filepath.Join(dir, spaceDir), 0o711), os.WriteFile(filepath.Join(dir, spaceDir, spaceScriptFile), []byte(spaceScript), 0o755),
		os.Chown(dir, 0, loginGID), os.Chmod(dir, 0o710))
	return dir, err
}

// Close stops smbd, waits for it to exit, and removes its runtime directory.
func (e *Exporter) Close() error {
	e.daemon.Close()
	ctx, cancel := context.WithTimeout(context.Background(), cleanupTimeout)
	defer cancel()
	e.mu.Lock()
	exports := slices.Collect(maps.Keys(e.settings))
	e.mu.Unlock()
	if err := errors.Join(e.stopJobs(ctx, exports...), removeRunDir(ctx, e.server.dir)); err != nil {
		// The next exporter retries the removal of the runtime directory.
		return fmt.Errorf("samba: %w", err)
	}
	return os.Remove(filepath.Join(e.config.StateDir, "run"))
}

// PID returns the process ID of this exporter's main smbd, or 0 if it is not running.
func (e *Exporter) PID() int { smbd, _ := e.server.pids(); return smbd }

// ServerError returns why smbd is down. It returns nil before the first start, and while
// suspended.
func (e *Exporter) ServerError() error {
	e.server.mu.Lock()
	defer e.server.mu.Unlock()
	if e.server.isPaused {
		return nil
	}
	return e.server.failure
}

// CheckPool implements drivers.PoolChecker.
func (e *Exporter) CheckPool(info drivers.Info) error {
	if info.Enforcement != drivers.EnforcedByFileSystem && !e.config.IgnoreSize {
		return errors.New("the size of a share is not enforced there; to accept that, set smb.ignore_size = true")
	}
	return nil
}

// Export starts or updates an export. It returns cairn.ErrInvalid or cairn.ErrNotSupported for a
// spec or rule that SMB cannot serve, cairn.ErrNotFound if Root definitely does not exist,
// cairn.ErrStale for an epoch below the exported or fenced one, cairn.ErrUnavailable with Samba's
// last log lines if smbd is not running, and the guard's error if the guard rejects the export.
func (e *Exporter) Export(ctx context.Context, spec drivers.ExportSpec) ([]cairn.ExportLocation, error) {
	if err := e.applyExport(ctx, spec); err != nil {
		return nil, fmt.Errorf("export %s: %w", spec.ID, err)
	}
	if len(spec.Rules) == 0 && spec.Version != 0 {
		return nil, nil // The snapshot is visible only as a previous version of its share.
	}
	return e.config.exportLocations(spec), nil
}

func (e *Exporter) applyExport(ctx context.Context, spec drivers.ExportSpec) error {
	if err := e.validateSpec(spec); err != nil {
		return err
	}
	admitted, err := e.config.buildAccessList(spec.Rules, record.ReadOnly(spec))
	if err != nil {
		return err
	}
	if err := e.config.Guard.Check(spec.ID.Replica, spec.Epoch); err != nil {
		return err
	}
	var mount bindMount
	var limit quota
	var loaded modules
	err = calls.RunWithContext(ctx, func() (err error) {
		if mount, err = e.prepareShareRoot(spec); err == nil {
			limit, err = detectQuota(spec)
		}
		if err == nil {
			loaded, err = selectModules(spec)
		}
		if err == nil && loaded.hasRecycleBin && !mount.readOnly {
			_ = prepareRecycleBin(spec.Root, admitted) // A full share is served. The job retries and reports.
		}
		return err
	})
	if err != nil {
		return err
	}
	err = e.updateExports(ctx, spec, func() error {
		if err := e.checkDomainRules(admitted); err != nil {
			return err
		}
		if err := e.record.Put(spec); err != nil {
			return err
		}
		e.settings[spec.ID] = settings{mount, spec.Epoch, spec.Fenced, admitted, limit, spec.Server != "", loaded, spec.SMB.HasTimeMachine}
		for _, account := range admitted.accounts() {
			e.accounts[account.Name] = account
		}
		return nil
	})
	if err != nil {
		return err
	}
	isStarted := e.startDaemon()
	if err := e.updateRecycling(ctx, record.Name(spec), spec); err != nil {
		return err
	}
	if err := e.updateConversion(ctx, record.Name(spec), spec); err != nil {
		return err
	}
	if isStarted {
		if err := e.server.waitUntilReady(ctx); err != nil {
			return err
		}
	}
	e.mu.Lock()
	defer e.mu.Unlock()
	return e.checkDomainWorks(admitted)
}

func (e *Exporter) validateSpec(spec drivers.ExportSpec) error {
	switch {
	case record.Name(spec) == "":
		return fmt.Errorf("export spec has no replica ID, or no share or snapshot UUID: %w", cairn.ErrInvalid)
	case !isSafePath(spec.Root):
		return fmt.Errorf("root %q: %s: %w", spec.Root, safePathHint, cairn.ErrInvalid)
	case spec.Standby:
		return fmt.Errorf("standbys are not served over SMB: %w", cairn.ErrNotSupported)
	case spec.EnforceSize && !e.config.IgnoreSize:
		return fmt.Errorf("neither the pool nor Samba enforces the size of the share; use a file system with quotas, or set smb.ignore_size = true: %w", cairn.ErrNotSupported)
	}
	return nil
}

// prepareShareRoot returns the bind mount for an export. It makes the root of a writable share
// accessible to all SMB users, subject to Samba's ACLs, and to no other user of the machine.
func (e *Exporter) prepareShareRoot(spec drivers.ExportSpec) (bindMount, error) {
	mount := bindMount{root: spec.Root, readOnly: record.ReadOnly(spec)}
	info, err := os.Stat(spec.Root)
	switch {
	case errors.Is(err, fs.ErrNotExist):
		return mount, fmt.Errorf("root: %w: %w", cairn.ErrNotFound, err)
	case err != nil:
		return mount, fmt.Errorf("root: %w", err)
	case !info.IsDir():
		return mount, fmt.Errorf("root %s: is not a directory: %w", spec.Root, cairn.ErrInvalid)
	}
	stat := info.Sys().(*syscall.Stat_t)
	if !mount.readOnly && (info.Mode().Perm() != 0o770 || stat.Gid != loginGID) {
		// Something other than SMB has written here, such as a restore.
		if err := unix.Removexattr(spec.Root, convertedTag); err != nil && !errors.Is(err, unix.ENODATA) && !errors.Is(err, unix.ENOTSUP) {
			return mount, fmt.Errorf("root: remove %s: %w", convertedTag, err)
		}
		if err := errors.Join(os.Chown(spec.Root, -1, loginGID), os.Chmod(spec.Root, 0o770)); err != nil {
			return mount, err
		}
	}
	mount.point = filepath.Join(e.server.dir, rootsDir, fmt.Sprintf("%s-%x", record.Name(spec), stat.Dev))
	return mount, nil
}

// Unexport removes an export and waits for its in-flight requests. If ctx is done first, it returns
// cairn.ErrTimeout. The export is then no longer served and is listed without rules, and the next
// Unexport resumes waiting.
func (e *Exporter) Unexport(ctx context.Context, id drivers.ExportID) error {
	e.mu.Lock()
	entry, known := e.record.Entry(id)
	e.mu.Unlock()
	if !known {
		return nil
	}
	err := e.updateExports(ctx, entry.Spec, func() error { e.record.Withdraw(id); return nil })
	if err := cmp.Or(err, e.stopConversion(ctx, id), e.recycling.stop(ctx, id)); err != nil {
		return fmt.Errorf("unexport %s: %w", id, err)
	}
	e.mu.Lock()
	defer e.mu.Unlock()
	// Forget the export only if no concurrent call has exported it again.
	if entry, _ := e.record.Entry(id); entry.Withdrawn {
		e.record.Remove(id)
		delete(e.settings, id)
	}
	return nil
}

// Fence rejects epochs lower than the given one from now on, and removes an export that has such an
// epoch. It locks clients out without waiting for other calls.
func (e *Exporter) Fence(ctx context.Context, id cairn.ReplicaID, below uint64) error {
	e.mu.Lock()
	withdrawn := e.record.Fence(id, below)
	e.mu.Unlock()
	if !withdrawn {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, fenceTimeout)
	defer cancel()
	if err := e.Unexport(ctx, drivers.ExportID{Replica: id}); err != nil {
		return fmt.Errorf("fence: %w", err)
	}
	return nil
}

// Exports lists the exports in sorted order. An export that is unreachable, because smbd is down or
// still removing it, is listed without rules. Exporting it again either repairs it or returns the
// cause.
func (e *Exporter) Exports(context.Context) ([]drivers.ExportSpec, error) {
	smbd, group := e.server.pids()
	// Call listConnections for its side effect: it removes the session records of exited processes.
	if _, err := listConnections(e.server.dir, group); err != nil && group != 0 {
		return nil, fmt.Errorf("exports: %w", err)
	}
	e.mu.Lock()
	defer e.mu.Unlock()
	var list []drivers.ExportSpec
	for _, entry := range e.record.Entries() {
		served := e.services[record.Name(entry.Spec)]
		if entry.Withdrawn || smbd == 0 && !e.isDelayed || len(entry.Spec.Rules) > 0 && served.admission == "" || served.isRevoking ||
			e.checkDomainRules(served.access) != nil || e.checkDomainWorks(served.access) != nil {
			entry.Spec.Rules = nil
		}
		// Only another Export disconnects the clients of a revoked alias, and then restores it.
		if a := e.aliases[strings.ToLower(entry.Spec.Name)]; a.isRevoked && a.service == record.Name(entry.Spec) {
			entry.Spec.Name = ""
		}
		list = append(list, entry.Spec)
	}
	return list, nil
}
