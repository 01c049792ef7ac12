package local

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"syscall"

	"github.com/cairn-storage/cairn/drivers/tool"
)

// All servers use the same ports, each on its own address.
const (
	apiPort    = "7450"
	gossipPort = "7451"
	httpPort   = "7452"
	nfsPort    = "2049"
	nbdPort    = "10809"
	nvmePort   = "4420"
)

// Server is one server with its files. Its process can be stopped and restarted.
type Server struct {
	Name string
	Host string // IP address of the server
	// NFSHost is the server's address in the NFS client network. If it is empty, the server does
	// not serve NFS and its pool is a directory.
	NFSHost string
	// PoolSpace is the pool's backing directory, if this process serves the pool over FUSE. If it
	// is empty, this process reads PoolDir directly.
	PoolSpace string
	Dir       string // directory that contains all files of the server
	File      string // path of the configuration file
	Log       string

	zone        string // see Zone
	hasDirPool  bool   // its pool is a directory although it serves NFS
	isWitness   bool
	executable  string
	launcher    string                       // optional script that starts the process; see Config.Launcher
	repository  string                       // backup section of the configuration; see AddRepository
	clockOffset atomic.Int64                 // offset of the monotonic clocks; see SetClock
	process     atomic.Pointer[tool.Process] // most recently started process; nil before the first start
}

// Address returns the server's gRPC address.
func (s *Server) Address() string { return net.JoinHostPort(s.Host, apiPort) }

// HTTPAddress returns the server's WebDAV address.
func (s *Server) HTTPAddress() string { return net.JoinHostPort(s.Host, httpPort) }

// NFSAddress returns the server's own NFS address.
func (s *Server) NFSAddress() string { return net.JoinHostPort(s.NFSHost, nfsPort) }

// ServesNFSFromBtrfs reports whether the server serves NFS and has a btrfs pool.
func (s *Server) ServesNFSFromBtrfs() bool { return s.NFSHost != "" && !s.hasDirPool }

// Zone returns the server's failure domain. See Config.Zones.
func (s *Server) Zone() string { return cmp.Or(s.zone, "zone-"+s.Name) }

// Disk returns the parent of the data directory, where a test can mount a file system.
func (s *Server) Disk() string { return filepath.Join(s.Dir, "disk") }

// DataDir returns the directory that contains the node's identity and Raft log.
func (s *Server) DataDir() string { return filepath.Join(s.Disk(), "data") }

// ToolDir returns the first directory in the server's PATH. Programs placed there override the
// machine's.
func (s *Server) ToolDir() string { return filepath.Join(s.Dir, "tools") }

// PoolDir returns the directory of the server's only pool, which is named "data".
func (s *Server) PoolDir() string { return filepath.Join(s.Dir, "pool") }

// PoolFiles returns the directory in which this process can safely read the pool's contents.
func (s *Server) PoolFiles() string { return cmp.Or(s.PoolSpace, s.PoolDir()) }

// Impostor prepares a second machine with this server's name and addresses but its own disks. The
// impostor must never be started. Calling remove deletes its files.
func (s *Server) Impostor() (impostor *Server, remove func() error, err error) {
	dir, err := os.MkdirTemp(filepath.Dir(s.Dir), s.Name+"-impostor-")
	if err != nil {
		return nil, nil, fmt.Errorf("impostor: %w", err)
	}
	impostor = &Server{Name: s.Name, Host: s.Host, NFSHost: s.NFSHost, hasDirPool: s.hasDirPool, Dir: dir, File: filepath.Join(dir, "cairn.toml"), Log: filepath.Join(dir, "server.log"), executable: s.executable}
	return impostor, func() error { return os.RemoveAll(dir) }, impostor.writeConfig(Config{FirstRelease: true})
}

func (s *Server) writeConfig(cfg Config) error {
	for _, dir := range []string{s.Disk(), s.PoolDir()} {
		if err := os.MkdirAll(dir, 0o700); err != nil {
			return fmt.Errorf("server %s: %w", s.Name, err)
		}
	}
	text := fmt.Sprintf(`name = %q
data_dir = %q
listen = %q
gossip = %q
http = %q
zone = %q
`, s.Name, s.DataDir(), s.Address(), net.JoinHostPort(s.Host, gossipPort), s.HTTPAddress(), s.Zone())
	if !s.isWitness {
		text += s.storageConfig(cfg)
	}
	if err := os.WriteFile(s.File, []byte(text), 0o600); err != nil {
		return fmt.Errorf("server %s: %w", s.Name, err)
	}
	return nil
}

// storageConfig returns the sections that a witness lacks.
func (s *Server) storageConfig(cfg Config) (text string) {
	driver := cmp.Or(cfg.PoolDriver, "dir")
	if s.NFSHost != "" {
		text += fmt.Sprintf("[nfs]\nserver = \"ganesha\"\naddresses = [%q]\n", s.NFSHost)
	}
	if s.ServesNFSFromBtrfs() {
		driver = "btrfs"
		text += "grace = \"3s\"\nsubvolumes = true\n"
	}
	text += fmt.Sprintf("[[pool]]\nname = \"data\"\ndriver = %q\npath = %q\n", driver, s.PoolDir())
	if cfg.PoolSize != "" {
		text += fmt.Sprintf("max_size = %q\n", cfg.PoolSize)
	}
	if cfg.OverSubscriptionPercent != 0 {
		text += fmt.Sprintf("over_subscription_percent = %d\n", cfg.OverSubscriptionPercent)
	}
	if !cfg.FirstRelease {
		text += fmt.Sprintf("[nbd]\nlisten = %q\n", net.JoinHostPort(cmp.Or(cfg.NBDHost, s.Host), nbdPort))
	}
	if cfg.ServesNVMe && !s.isWitness {
		text += fmt.Sprintf("[nvme]\nlisten = %q\n", net.JoinHostPort(s.Host, nvmePort))
	}
	return text + cfg.ExtraConfig + s.repository
}

// Use selects the executable for the server's next start, as an upgrade does.
func (s *Server) Use(executable string) { s.executable = executable }

// Start starts the process and appends its output to Log. It fails if the server is already
// running.
func (s *Server) Start() error {
	if s.Running() {
		return fmt.Errorf("server %s: is already running", s.Name)
	}
	log, err := os.OpenFile(s.Log, os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o600)
	if err != nil {
		return fmt.Errorf("server %s: %w", s.Name, err)
	}
	defer log.Close() // the child has its own descriptor
	name, args := withClockOffset(s.Clock(), s.executable, []string{"server", "--config", s.File})
	name, args = s.withBootID(name, args)
	name, args = withLauncher(s.launcher, name, args)
	process, err := tool.Start(tool.Spec{
		Name: name, Args: args, Env: []string{"PATH=" + s.ToolDir() + ":" + os.Getenv("PATH")}, Stdout: log, Stderr: log, OwnGroup: true,
	})
	if err != nil {
		return fmt.Errorf("server %s: %w", s.Name, err)
	}
	s.process.Store(process)
	return nil
}

func withLauncher(script, name string, args []string) (string, []string) {
	if script == "" {
		return name, args
	}
	return "sh", append([]string{script, name}, args...)
}

// Started reports whether the server has ever been started.
func (s *Server) Started() bool { return s.process.Load() != nil }

// Running reports whether the server's process is alive.
func (s *Server) Running() bool {
	process := s.process.Load()
	if process == nil {
		return false
	}
	select {
	case <-process.Done():
		return false
	default:
		return true
	}
}

// Pid returns the PID of the most recently started process.
func (s *Server) Pid() int { return s.process.Load().Pid() }

// Kill sends SIGKILL and waits for the process to exit.
func (s *Server) Kill() error {
	if !s.Running() {
		return nil
	}
	return s.process.Load().Kill()
}

// Signal sends a signal, such as SIGSTOP, to the process.
func (s *Server) Signal(signal syscall.Signal) error { return s.process.Load().Signal(signal) }

// Stop sends SIGTERM and waits until the process exits or ctx is done.
func (s *Server) Stop(ctx context.Context) error {
	if !s.Running() {
		return nil
	}
	if err := s.Signal(syscall.SIGTERM); err != nil {
		return err
	}
	return s.Wait(ctx)
}

// Wait waits for the process to exit. For a nonzero exit code it returns an error that includes the
// last log line.
func (s *Server) Wait(ctx context.Context) error {
	process := s.process.Load()
	select {
	case <-process.Done():
	case <-ctx.Done():
		return fmt.Errorf("server %s: has not exited: %w", s.Name, ctx.Err())
	}
	if err := process.Wait(); err != nil {
		return fmt.Errorf("server %s: %w; its log ends with: %s", s.Name, err, s.LastLine())
	}
	return nil
}

// exitedError returns the error for a server that has exited unexpectedly.
func (s *Server) exitedError() error {
	return fmt.Errorf("server %s: has exited; its log ends with: %s", s.Name, s.LastLine())
}

// LastLine returns the last line of the log, where a server reports why it exited.
func (s *Server) LastLine() string {
	data, err := os.ReadFile(s.Log)
	if err != nil {
		return err.Error()
	}
	data = bytes.TrimSpace(data)
	return string(data[bytes.LastIndexByte(data, '\n')+1:])
}

func firstLine(text []byte) []byte {
	line, _, _ := bytes.Cut(text, []byte("\n"))
	return bytes.TrimSpace(line)
}

// Objects lists the entries of the pool directory, such as replicas, including incomplete ones. It
// omits the files that identify the pool's owner and record its last use.
func (s *Server) Objects() ([]string, error) {
	var objects []string
	for _, dir := range []string{"", workDir} {
		entries, err := os.ReadDir(filepath.Join(s.PoolFiles(), dir))
		if errors.Is(err, fs.ErrNotExist) && dir != "" {
			continue // The pool has not created its work directory yet.
		} else if err != nil {
			return nil, fmt.Errorf("pool of %s: %w", s.Name, err)
		}
		for _, entry := range entries {
			if name := filepath.Join(dir, entry.Name()); name != workDir && name != poolTagFile && !strings.Contains(name, lastUseFile) {
				objects = append(objects, name)
			}
		}
	}
	return objects, nil
}

// SnapshotDir returns the directory that contains a snapshot's files.
func (s *Server) SnapshotDir(replica, snapshot string) string {
	dir := filepath.Join(s.PoolFiles(), replica, "snapshots", snapshot)
	if s.ServesNFSFromBtrfs() {
		// Use only the files subdirectory, because a btrfs snapshot also contains unfinished
		// uploads.
		dir = filepath.Join(dir, "files")
	}
	return dir
}

// Names that are reserved in the root of a pool.
const (
	poolTagFile = ".cairn-pool"
	workDir     = ".cairn-work"
	lastUseFile = ".cairn-last-use" // also part of the name of its temporary file
)

// ListPoolContents returns the sorted paths of all objects in the pool and of their snapshots and
// work files, such as replica/snapshots/snapshot.
func (s *Server) ListPoolContents() ([]string, error) {
	all, err := s.Objects()
	if err != nil {
		return nil, err
	}
	dirs := []string{"snapshots", "work", "staging", "revert"}
	if s.ServesNFSFromBtrfs() {
		dirs = []string{"snapshots", "receive", "aside"}
	}
	for _, replica := range slices.Clone(all) {
		for _, dir := range dirs {
			inside, err := s.Inside(replica, dir)
			if err != nil {
				return nil, err
			}
			// The staging directory of a volume has the copies of its block maps.
			all = append(all, slices.DeleteFunc(inside, func(path string) bool { return dir == "staging" && filepath.Ext(path) == ".copy" })...)
		}
	}
	slices.Sort(all)
	return all, nil
}

// Inside lists one subdirectory of a pool object, such as the snapshots of a replica. It returns
// paths relative to the pool. A missing subdirectory counts as empty.
func (s *Server) Inside(object, dir string) ([]string, error) {
	entries, err := os.ReadDir(filepath.Join(s.PoolFiles(), object, dir))
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, fmt.Errorf("pool of %s: %w", s.Name, err)
	}
	var inside []string
	for _, entry := range entries {
		inside = append(inside, filepath.Join(object, dir, entry.Name()))
	}
	return inside, nil
}
