package nfsclient_test

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/cairn-storage/cairn/internal/testkit/nfsclient"
)

const ganeshaConfig = `
NFS_CORE_PARAM {
	Protocols = 4; Bind_Addr = 127.0.0.1; NFS_Port = %d;
	Enable_NLM = false; Enable_RQUOTA = false; Enable_UDP = false; Allow_Set_Io_Flusher_Fail = true;
}
NFS_KRB5 { Active_krb5 = false; }
NFSv4 {
	Lease_Lifetime = 4; Grace_Period = 6; Server_Scope = %q;
	RecoveryBackend = fs; RecoveryRoot = %q; Only_Numeric_Owners = true;
}
EXPORT {
	Export_Id = 1; Path = %q; Pseudo = "/srv/share"; FSAL { Name = VFS; }
	Access_Type = RW; Squash = no_root_squash; SecType = sys; Protocols = 4; Transports = TCP;
}
`

// server is a real Ganesha on loopback.
type server struct {
	t       *testing.T
	ctx     context.Context
	dir     string
	port    int
	scope   string
	epoch   int
	process *exec.Cmd
}

func newServer(t *testing.T) *server {
	if _, err := exec.LookPath("ganesha.nfsd"); err != nil || os.Geteuid() != 0 {
		t.Skip("needs root and ganesha.nfsd: apt-get install nfs-ganesha nfs-ganesha-vfs")
	}
	ctx, cancel := context.WithTimeout(context.Background(), 30*time.Second)
	s := &server{t: t, ctx: ctx, dir: t.TempDir(), port: findPort(t), scope: "first"}
	s.check(os.Mkdir(s.path(""), 0o755))
	s.start()
	t.Cleanup(func() {
		cancel()
		s.kill()
		if t.Failed() {
			log, _ := os.ReadFile(filepath.Join(s.dir, "log"))
			t.Logf("Ganesha:\n%s", log)
		}
	})
	return s
}

// findPort reserves a port with a UDP socket, which excludes other tests while Ganesha is down.
func findPort(t *testing.T) int {
	for _, i := range rand.Perm(100) {
		address := fmt.Sprint("127.0.0.1:", 21000+i)
		reservation, err := net.ListenPacket("udp", address)
		if err != nil {
			continue
		}
		t.Cleanup(func() { reservation.Close() })
		if listener, err := net.Listen("tcp", address); err == nil {
			listener.Close()
			return 21000 + i
		}
	}
	t.Fatal("no free port")
	return 0
}

func (s *server) path(name string) string { return filepath.Join(s.dir, "share", name) }
func (s *server) recoveryDir() string     { return filepath.Join(s.dir, "recovery") }

func (s *server) start() {
	config := filepath.Join(s.dir, "config")
	s.check(os.MkdirAll(s.recoveryDir(), 0o755))
	s.check(os.WriteFile(config, fmt.Appendf(nil, ganeshaConfig, s.port, s.scope, s.recoveryDir(), s.path("")), 0o644))
	// The epoch is the write verifier. Its default, the time in seconds, repeats in a fast restart.
	s.epoch++
	s.process = exec.Command("ganesha.nfsd", "-F", "-f", config, "-E", strconv.Itoa(s.epoch),
		"-L", filepath.Join(s.dir, "log"), "-p", filepath.Join(s.dir, "pid"))
	s.process.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	s.check(s.process.Start())
}

func (s *server) kill() {
	_ = s.process.Process.Kill()
	_ = s.process.Wait()
}

func (s *server) config(name string) nfsclient.Config {
	return nfsclient.Config{Address: fmt.Sprint("127.0.0.1:", s.port), Path: "/srv/share", Name: name}
}

func (s *server) mount(name string) (*nfsclient.Client, *link) {
	s.t.Helper()
	l, config := new(link), s.config(name)
	config.Dial = l.dial
	c, err := nfsclient.Mount(s.ctx, config)
	s.check(err)
	s.t.Cleanup(func() { c.Close() })
	return c, l
}

func (s *server) open(c *nfsclient.Client, path string) *nfsclient.File {
	s.t.Helper()
	f, err := c.Open(s.ctx, path)
	s.check(err)
	return f
}

func (s *server) check(err error) {
	s.t.Helper()
	s.expect(err, nil)
}

func (s *server) expect(err, want error) {
	s.t.Helper()
	if !errors.Is(err, want) {
		s.t.Fatalf("got error %v, want %v", err, want)
	}
}

func (s *server) expectContents(name, want string) {
	s.t.Helper()
	if got, err := os.ReadFile(s.path(name)); err != nil || string(got) != want {
		s.t.Fatalf("%s contains %q, %v, want %q", name, got, err, want)
	}
}

// link is the network of one client.
type link struct {
	mu    sync.Mutex
	conns []*lossyConn
}

func (l *link) dial(ctx context.Context, address string) (net.Conn, error) {
	conn, err := new(net.Dialer).DialContext(ctx, "tcp", address)
	if err != nil {
		return nil, err
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	l.conns = append(l.conns, &lossyConn{Conn: conn})
	return l.conns[len(l.conns)-1], nil
}

// silence makes the existing connections drop all replies, and calls dropped for each read.
func (l *link) silence(dropped func()) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, conn := range l.conns {
		conn.dropped.Store(&dropped)
	}
}

type lossyConn struct {
	net.Conn
	dropped atomic.Pointer[func()]
}

func (c *lossyConn) Read(p []byte) (int, error) {
	for {
		n, err := c.Conn.Read(p)
		dropped := c.dropped.Load()
		if err != nil || dropped == nil {
			return n, err
		}
		(*dropped)()
	}
}
