package sandbox

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net/netip"
	"os"
	"os/signal"
	"path/filepath"
	"sync"

	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/ganesha"
	"github.com/cairn-storage/cairn/drivers/samba"
	"github.com/cairn-storage/cairn/internal/fileserver/directory"
)

const (
	// selfPath is the running binary, even after an upgrade has replaced its file.
	selfPath = "/proc/self/exe"
	// enterArg and serveArg select the two stages of the child.
	enterArg  = "--enter-share-server"
	serveArg  = "--share-server"
	controlFD = 3
)

// init runs the child instead of the program. Unlike main, init is certain to run on the first
// thread, which reapOrphans needs. It also spares the child the memory of later packages.
func init() {
	var err error
	switch {
	case os.Getpid() != 1:
		return
	case len(os.Args) == 4 && os.Args[1] == enterArg:
		err = enter(os.Args[2], os.Args[3])
	case len(os.Args) == 3 && os.Args[1] == serveArg:
		go func() { exit(runChild()) }()
		reapOrphans()
	default:
		return
	}
	exit(err)
}

func exit(err error) {
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
	os.Exit(0)
}

// reapOrphans waits for the processes that the kernel hands to PID 1, and never returns. They
// become children of the first thread, which starts no process itself. WNOTHREAD thus leaves the
// children of os/exec alone.
func reapOrphans() {
	exited := make(chan os.Signal, 1)
	signal.Notify(exited, unix.SIGCHLD)
	for {
		if pid, _ := unix.Wait4(-1, nil, unix.WNOHANG|unix.WNOTHREAD, nil); pid <= 0 {
			<-exited
		}
	}
}

func runChild() error {
	control, err := toConn(os.NewFile(controlFD, "control"))
	if err != nil {
		return err
	}
	c := &child{exporters: make(map[cairn.Protocol]closingExporter), roots: make(map[string]*attachedRoot)}
	return serve(control, c.methods())
}

// settings is the request of the first call.
type settings struct {
	Hostname  string
	Addresses []netip.Prefix
	Cluster   string
	NFS       *NFS
	SMB       *SMB
	Debug     bool
	OmitsV42  bool
}

type closingExporter interface {
	drivers.Exporter
	io.Closer
}

// child is the state of the process inside the sandbox.
type child struct {
	warnings sync.Map // a string for each failing cairn.LoopID

	settings settings
	logger   *slog.Logger

	// exportersMu is held for reading during each call to an exporter, and for writing while
	// exporters are created. It also guards their configurations.
	exportersMu sync.RWMutex
	nfs         ganesha.Config
	smb         samba.Config
	exporters   map[cairn.Protocol]closingExporter
	member      *directory.Member

	mu    sync.Mutex
	roots map[string]*attachedRoot // by mount point
	// hasExportedNFS is set once Ganesha may have read its client records.
	hasExportedNFS bool
}

// methods returns the calls that the parent can make with Sandbox.call.
func (c *child) methods() map[string]handler {
	return map[string]handler{
		"start":     handle(c.start),
		"ping":      handle(func(context.Context, struct{}) (any, error) { return nil, nil }),
		"export":    handleFiles(c.export),
		"unexport":  handle(c.unexport),
		"exports":   handle(c.exports),
		"fence":     handle(c.fence),
		"usage":     handle(c.setUsage),
		"openfiles": handle(c.openFiles),
		"warnings":  handle(c.listWarnings),
		"member":    handle(c.startMember),
		"configure": handle(c.configure),
		"announce":  handle(c.announce),
		"leave":     handle(c.leave),
	}
}

// acceptAll is the child's guard. The parent has checked the real one.
type acceptAll struct{}

func (acceptAll) Check(cairn.ReplicaID, uint64) error { return nil }

// start creates the exporters. Each starts its daemon with its first export.
func (c *child) start(_ context.Context, s settings) (any, error) {
	c.exportersMu.Lock()
	defer c.exportersMu.Unlock()
	level := slog.LevelInfo
	if s.Debug {
		level = slog.LevelDebug
	}
	c.settings, c.logger = s, slog.New(slog.NewJSONHandler(os.Stderr, &slog.HandlerOptions{Level: level}))
	var addresses []netip.Addr
	for _, address := range s.Addresses {
		addresses = append(addresses, address.Addr())
	}
	err := writeHosts(s.Hostname, addresses)
	if s.NFS != nil && s.NFS.Kernel {
		server, openErr := newKernelServer(*s.NFS, addresses, c.logger)
		c.exporters[cairn.ProtocolNFS], err = server, errors.Join(err, openErr)
	} else if s.NFS != nil {
		n := ganesha.DefaultConfig()
		n.Root, n.Squash, n.Grace = cmp.Or(s.NFS.Root, n.Root), cmp.Or(s.NFS.Squash, n.Squash), cmp.Or(s.NFS.Grace, n.Grace)
		n.StateDir, n.ServiceAddresses, n.Guard, n.Logger = filepath.Join(stateDir, "ganesha"), addresses, acceptAll{}, c.logger
		n.IgnoreSize, n.OmitsV42 = s.NFS.IgnoreSize, func() bool { return s.OmitsV42 }
		c.nfs = n
		err = errors.Join(err, c.openExporter(cairn.ProtocolNFS))
	}
	if s.SMB != nil {
		m := samba.DefaultConfig()
		m.StateDir, m.ServiceAddresses, m.Guard, m.Logger = "/run/cairn", addresses, acceptAll{}, c.logger
		m.Cluster, m.Encrypt, m.IgnoreSize, m.Account, m.Used = s.Cluster, s.SMB.Encrypt, s.SMB.IgnoreSize, c.account, c.used
		m.Warn, m.WarnOfRecycling = c.newReplicaWarner(cairn.LoopPermissions), c.newReplicaWarner(cairn.LoopRecycle)
		c.smb = m
		err = errors.Join(err, c.openExporter(cairn.ProtocolSMB))
	}
	c.member = c.newMember(addresses)
	return nil, err
}

// openExporter creates an exporter from c.nfs or c.smb. The caller holds c.exportersMu.
func (c *child) openExporter(protocol cairn.Protocol) (err error) {
	var e closingExporter
	if protocol == cairn.ProtocolNFS {
		e, err = ganesha.New(c.nfs)
	} else {
		e, err = samba.New(c.smb)
	}
	if err == nil {
		c.exporters[protocol] = e
	}
	return err
}

// withExporter calls do with the protocol's exporter.
func (c *child) withExporter(protocol cairn.Protocol, do func(drivers.Exporter) error) error {
	c.exportersMu.RLock()
	defer c.exportersMu.RUnlock()
	e := c.exporters[protocol]
	if e == nil {
		return fmt.Errorf("%s: is not served by this share server: %w", protocol, cairn.ErrUnavailable)
	}
	return do(e)
}
