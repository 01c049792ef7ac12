package sandbox

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/netip"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/vishvananda/netns"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/tool"
)

const (
	startTimeout = time.Minute
	stopTimeout  = 30 * time.Second
	checkTimeout = 10 * time.Second
	// exitDelay is how long a link outlives the kill of a child that does not exit.
	exitDelay = time.Second
)

// Spec describes a share server.
type Spec struct {
	ID        cairn.ShareServerID
	Hostname  string
	Segment   cairn.Segment
	MTU       int // 0 selects the largest MTU that the segment allows
	Addresses []netip.Prefix
	Gateways  []netip.Addr
	// IsUnused means that no client waits, so a server on the nodes' network first probes its address.
	IsUnused bool
	// Verify returns nil if this node may answer the addresses, according to a linearizable read.
	// It is called whenever the gate is about to open, and must return when its context is done.
	Verify func(context.Context) error
}

func (s Spec) validate() error {
	switch id := string(s.ID); {
	case !filepath.IsLocal(id) || filepath.Base(id) != id || id == ".":
		return fmt.Errorf("ID %q: is not a file name: %w", id, cairn.ErrInvalid)
	case len(s.Addresses) == 0:
		return fmt.Errorf("has no address: %w", cairn.ErrInvalid)
	}
	return nil
}

// Sandbox is a running share server. It is safe for concurrent use.
type Sandbox struct {
	host   *Host
	spec   Spec
	nfs    *NFS
	smb    *SMB
	logger *slog.Logger
	life   context.Context // done once the sandbox is stopping
	cancel context.CancelFunc
	done   chan struct{}
	// measured has the IDs of the SMB exports as keys.
	measured  sync.Map
	isStarted atomic.Bool

	// The fields below are set during the start, and are nil if it failed before their step.
	process *tool.Process
	log     *childLog
	client  *client
	network *namespace
	link    *link
	gate    *gate
}

func newSandbox(h *Host, spec Spec) *Sandbox {
	s := &Sandbox{host: h, spec: spec, logger: h.config.Logger.With("share_server", spec.Hostname), done: make(chan struct{})}
	s.life, s.cancel = context.WithCancel(context.Background())
	return s
}

// run owns the sandbox from its start until nothing is left of it.
func (s *Sandbox) run(ctx context.Context, started chan<- error) {
	defer close(s.done)
	defer s.host.unregister(s.spec.ID)
	defer s.tearDown()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(s.life, cancel)()
	err := s.setUp(ctx)
	s.isStarted.Store(err == nil)
	started <- err
	if err != nil {
		return
	}
	var wg sync.WaitGroup
	wg.Go(func() { s.gate.maintain(s.life) })
	wg.Go(func() { s.sendUsageLoop(s.life) })
	if s.host.config.Warn != nil {
		wg.Go(func() { s.forwardWarnings(s.life) })
	}
	select {
	case <-s.life.Done():
	case <-s.process.Done():
		s.logger.Error("share server exited", "error", s.exitError())
		s.cancel()
	}
	wg.Wait()
}

// setUp starts the child and connects it to the segment. The link comes up only behind the gate.
func (s *Sandbox) setUp(ctx context.Context) (err error) {
	isFileServer := s.spec.Segment.Kind == cairn.SegmentNodes
	if isFileServer && s.spec.IsUnused {
		if err := checkAddressUnused(ctx, s.spec); err != nil {
			return err
		}
	}
	if err := s.startChild(ctx); err != nil {
		return err
	}
	if s.link, err = s.host.createLink(ctx, s.spec, s.network); err != nil {
		return fmt.Errorf("segment %s: %w", s.spec.Segment, err)
	}
	s.gate = &gate{filter: filter{network: s.network}, lease: s.host.config.Lease, verify: s.spec.Verify, announce: s.link.announce, logger: s.logger}
	if err := s.gate.create(); err != nil {
		return err
	}
	if err := s.link.configure(ctx, s.spec.Gateways); err != nil {
		return fmt.Errorf("segment %s: %w", s.spec.Segment, err)
	}
	if !isFileServer {
		return s.gate.waitUntilOpen(ctx)
	}
	if err := s.link.joinNodeNetwork(s.spec, s.gate); err != nil {
		return fmt.Errorf("segment %s: %w", s.spec.Segment, err)
	}
	if err := s.gate.waitUntilOpen(ctx); err != nil {
		return err
	}
	return s.call(ctx, "announce", s.spec.ID, nil)
}

// spawn creates the child with its state in dir. It adds the flags to the child's namespaces.
func (s *Sandbox) spawn(dir string, flags uintptr) error {
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return err
	}
	control, theirs, err := socketPair(syscall.SOCK_SEQPACKET)
	if err != nil {
		return err
	}
	s.client, s.log = &client{control: control}, &childLog{logger: s.logger}
	output := &tool.Lines{Each: s.log.forward}
	s.process, err = tool.Start(tool.Spec{
		Name: selfPath, Args: []string{enterArg, s.spec.Hostname, dir}, Stdout: output, Stderr: output, OwnGroup: true, Files: []*os.File{theirs},
		Namespaces: flags | syscall.CLONE_NEWNS | syscall.CLONE_NEWUTS | syscall.CLONE_NEWIPC | syscall.CLONE_NEWPID,
	})
	_ = theirs.Close()
	if err != nil {
		return fmt.Errorf("create namespaces: %w", err)
	}
	return nil
}

func (s *Sandbox) startChild(ctx context.Context) error {
	err := s.spawn(s.host.stateDir(s.spec.ID), syscall.CLONE_NEWNET)
	if err != nil {
		return err
	}
	// Open the namespace before the first call. A reply then proves that the PID was the child's.
	handle, openErr := netns.GetFromPid(s.process.Pid())
	config := s.host.config
	request := settings{Hostname: s.spec.Hostname, Addresses: s.spec.Addresses, Cluster: config.Cluster, NFS: s.nfs, SMB: s.smb,
		Debug: s.logger.Enabled(ctx, slog.LevelDebug), OmitsV42: s.nfs != nil && !s.nfs.Kernel && config.OmitsV42 != nil && config.OmitsV42()}
	if err = errors.Join(s.call(ctx, "start", request, nil), openErr); err != nil {
		_ = handle.Close()
		return err
	}
	s.network, err = openNamespace(handle)
	return err
}

// tearDown closes the gate first, so that clients see silence and retry instead of an error. It
// removes the link last: the gate then resets the dying connections, which would otherwise keep
// the namespace alive for minutes.
func (s *Sandbox) tearDown() {
	s.cancel()
	var err error
	if s.gate != nil {
		err = s.gate.close()
	}
	if s.process != nil {
		err = errors.Join(err, s.process.Signal(syscall.SIGKILL))
		select {
		case <-s.process.Done():
		case <-time.After(exitDelay):
		}
	}
	if s.link != nil {
		err = errors.Join(err, s.link.remove())
	}
	if s.network != nil {
		err = errors.Join(err, s.network.close())
	}
	if s.client != nil {
		err = errors.Join(err, s.client.control.Close())
	}
	if err != nil {
		s.logger.Warn("share server was not removed cleanly; the kernel removes the rest", "error", err)
		if s.gate != nil {
			time.Sleep(time.Until(s.gate.closesAt))
		}
	}
	if s.process != nil {
		<-s.process.Done() // The first process of a PID namespace exits after all others.
	}
}

// call runs a method of child.methods. result is nil or a pointer.
func (s *Sandbox) call(ctx context.Context, method string, request, result any, files ...*os.File) error {
	err := s.client.call(ctx, method, request, result, files...)
	if errors.Is(err, errDisconnected) {
		select {
		case <-s.process.Done():
			return s.exitError()
		case <-time.After(exitDelay):
		}
	}
	return err
}

// exitError describes the exit of the child, which must have exited.
func (s *Sandbox) exitError() error {
	return fmt.Errorf("%w: %v%s: %w", errExited, s.process.Wait(), s.log.lastWords, cairn.ErrUnavailable)
}

// errExited means that no process of the sandbox is left.
var errExited = errors.New("the share server has exited")

// Exporter returns the server's exporter for a protocol, or nil if the protocol is disabled. The
// exporter is also a drivers.Withholder.
func (s *Sandbox) Exporter(protocol cairn.Protocol) drivers.Exporter {
	switch {
	case protocol == cairn.ProtocolNFS && s.nfs != nil:
		return exporter{s, protocol, nfsPort}
	case protocol == cairn.ProtocolSMB && s.smb != nil:
		return exporter{s, protocol, smbPort}
	}
	return nil
}

// Check returns nil if the child responds, the link is up and the gate is open.
func (s *Sandbox) Check(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, checkTimeout)
	defer cancel()
	err := s.call(ctx, "ping", struct{}{}, nil)
	if err == nil {
		err = s.link.check()
	}
	if err == nil {
		err = s.gate.lastError()
	}
	if err != nil {
		return fmt.Errorf("share server %s: %w", s.spec.Hostname, err)
	}
	return nil
}

// InNetwork calls do on a thread in the server's network namespace.
func (s *Sandbox) InNetwork(do func() error) error { return s.network.run(do) }

// Ports returns the ports of every share server.
func Ports() map[cairn.Protocol]uint16 {
	return map[cairn.Protocol]uint16{cairn.ProtocolNFS: nfsPort, cairn.ProtocolSMB: smbPort}
}

// Done returns a channel that is closed when the child has exited and its link is gone.
func (s *Sandbox) Done() <-chan struct{} { return s.done }

// Stop kills the sandbox. It returns nil once the addresses are no longer answered and no request
// is in progress. If ctx is done first, the stop continues, and Stop can be called again.
func (s *Sandbox) Stop(ctx context.Context) error {
	s.cancel()
	select {
	case <-s.done:
		return nil
	case <-ctx.Done():
		return fmt.Errorf("share server %s: has not exited yet: %w: %w", s.spec.Hostname, cairn.ErrTimeout, context.Cause(ctx))
	}
}
