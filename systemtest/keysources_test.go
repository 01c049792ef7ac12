package systemtest

import (
	"context"
	"crypto/rand"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/cairn-storage/cairn/chaos/local"
	"github.com/cairn-storage/cairn/cmd/cairn/node"
	"github.com/cairn-storage/cairn/drivers/tool"
)

// keySource is what the unlock commands of a test get their secrets from.
type keySource struct {
	pin, config string // the arguments of clevis encrypt
	env         string // variables that clevis needs, in the shell's syntax
}

// tang is Debian's Tang server.
type tang struct {
	keySource
	port   int
	isDown atomic.Bool // makes it close each connection
}

func startTang(t *testing.T) *tang {
	t.Helper()
	return startTangAt(t, net.IPv4(127, 0, 0, 1))
}

// startTangAt starts a tangd for each connection, as its systemd socket does.
func startTangAt(t *testing.T, address net.IP) *tang {
	t.Helper()
	const tangd = "/usr/libexec/tangd"
	skipWithoutPrograms(t, "clevis tang", "clevis", tangd)
	keys := t.TempDir()
	listener, err := net.ListenTCP("tcp", &net.TCPAddr{IP: address})
	if err != nil {
		t.Fatal(err)
	}
	// The launcher sets a proxy.
	server := &tang{keySource: keySource{"tang", fmt.Sprintf(`{"url":"http://%s"}`, listener.Addr()), "no_proxy=127.0.0.1"}, port: listener.Addr().(*net.TCPAddr).Port}
	var running sync.WaitGroup
	t.Cleanup(func() { _ = listener.Close(); running.Wait() })
	running.Go(func() {
		for {
			conn, err := listener.AcceptTCP()
			if err != nil {
				return
			}
			running.Go(func() {
				defer conn.Close()
				socket, err := conn.File()
				if err != nil {
					t.Error(err)
					return
				}
				defer socket.Close()
				if !server.isDown.Load() {
					request := exec.CommandContext(t.Context(), tangd, keys) // It creates its keys.
					request.Stdin, request.Stdout = socket, socket
					_ = request.Run() // The client reports a failure.
				}
			})
		}
	})
	return server
}

// softwareTPM is a swtpm whose state outlives its process.
type softwareTPM struct {
	keySource
	t       *testing.T
	dir     string
	process *tool.Process
}

func startSoftwareTPM(t *testing.T) *softwareTPM {
	t.Helper()
	skipWithoutPrograms(t, "clevis-tpm2 swtpm", "clevis-encrypt-tpm2", "swtpm")
	dir := t.TempDir()
	tpm := &softwareTPM{t: t, dir: dir, keySource: keySource{"tpm2", "{}", fmt.Sprintf("TMPDIR=%s TPM2TOOLS_TCTI=swtpm:path=%[1]s/s", dir)}}
	tpm.powerOn()
	t.Cleanup(tpm.powerOff)
	return tpm
}

func (p *softwareTPM) powerOn() {
	p.t.Helper()
	var err error
	p.process, err = tool.Start(tool.Spec{Name: "swtpm", Dir: p.dir, Args: strings.Fields(
		"socket --tpm2 --tpmstate dir=. --server type=unixio,path=s --ctrl type=unixio,path=s.ctrl --flags not-need-init,startup-clear")})
	if err == nil {
		err = local.Await(p.t.Context(), "the TPM", func(context.Context) (bool, error) {
			conn, err := net.Dial("unix", filepath.Join(p.dir, "s"))
			return err == nil && conn.Close() == nil, err
		})
	}
	if err != nil {
		p.t.Fatal(err)
	}
}

func (p *softwareTPM) powerOff() {
	if err := p.process.Kill(); err != nil {
		p.t.Error(err)
	}
}

func skipWithoutPrograms(t *testing.T, packages string, programs ...string) {
	t.Helper()
	for _, program := range programs {
		if _, err := exec.LookPath(program); err != nil {
			t.Skipf("needs %s: apt-get install %s", program, packages)
		}
	}
}

// bind gives a server a new secret and the command that prints it, as docs/operations/keys.md does.
// The server may be running.
func (c *cluster) bind(s *local.Server, source keySource) (secret string) {
	c.t.Helper()
	secret, file := rand.Text(), filepath.Join(s.Dir, "unlock.jwe")
	encrypt := exec.CommandContext(c.t.Context(), "sh", "-c", fmt.Sprintf("%s clevis encrypt %s '%s' -y > %s.new && mv %[4]s.new %[4]s", source.env, source.pin, source.config, file))
	encrypt.Stdin = strings.NewReader(secret)
	if out, err := encrypt.CombinedOutput(); err != nil {
		c.t.Fatalf("clevis encrypt: %v: %s", err, out)
	}
	c.setUnlockCommand(s, fmt.Sprintf("%s clevis decrypt < %s", source.env, file))
	return secret
}

func (c *cluster) setUnlockCommand(s *local.Server, command string) {
	c.t.Helper()
	text, err := os.ReadFile(s.File)
	c.mustSucceed(err)
	text = regexp.MustCompile(`^unlock_command = .*\n`).ReplaceAll(text, nil)
	c.mustSucceed(os.WriteFile(s.File+".new", fmt.Appendf(nil, "unlock_command = %q\n%s", command, text), 0o600))
	c.mustSucceed(os.Rename(s.File+".new", s.File))
}

// writePassphrase returns a file with a new passphrase, outside the servers' directories.
func (c *cluster) writePassphrase() (file string) {
	c.t.Helper()
	file = filepath.Join(c.t.TempDir(), "passphrase")
	c.mustSucceed(os.WriteFile(file, []byte(rand.Text()+"\n"), 0o600))
	return file
}

// lockWith binds all servers, and locks the cluster. It returns the file of the recovery passphrase.
func (c *cluster) lockWith(source keySource) (passphraseFile string) {
	c.t.Helper()
	for _, s := range c.Servers() {
		c.bind(s, source)
	}
	passphraseFile = c.writePassphrase()
	c.mustRun(nil, "cluster", "lock", "--passphrase-file", passphraseFile)
	return passphraseFile
}

// startLocked starts a server, and waits until it reports the cause for which it cannot unlock.
func (c *cluster) startLocked(s *local.Server, cause string) {
	c.t.Helper()
	before, err := os.ReadFile(s.Log)
	c.mustSucceed(err)
	c.mustSucceed(s.Start())
	c.waitUntil(time.Minute, s.Name+" to wait for its key", func(context.Context) (bool, error) {
		log, err := os.ReadFile(s.Log)
		return err == nil && regexp.MustCompile("waiting for unlock_command.*"+cause).Match(log[len(before):]), err
	})
}

// unlockedConfig returns a configuration that opens a server's data directory, even a locked one.
func (c *cluster) unlockedConfig(s *local.Server) node.Config {
	c.t.Helper()
	config, err := node.LoadConfig(s.File)
	c.mustSucceed(err)
	config, err = config.Unlock(c.t.Context(), nil)
	c.mustSucceed(err)
	return config
}
