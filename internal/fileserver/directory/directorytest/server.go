// Package directorytest runs real directory servers for tests: Samba's domain controller, MIT's KDC
// and OpenLDAP. Each has its own mount and PID namespaces, and uses the caller's network namespace.
package directorytest

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"github.com/cairn-storage/cairn/drivers/tool"
)

const (
	// Address must be assigned in the network namespace of the servers.
	Address = "10.9.0.2"
	// AdminPassword belongs to the user of each service, and UserPassword to all other users.
	AdminPassword = `Join "Pass" #4711$`
	UserPassword  = "User-Pass-4711"

	patience = 5 * time.Minute
	// dataDir is where the programs see a server's directory. Samba's sockets need a short path.
	dataDir = "/run/data"
)

// Server is a directory server that runs until the end of the test.
type Server struct {
	t       testing.TB
	network string // path of the network namespace
	dir     string
	script  string // starts the server
	ports   []string
	process *tool.Process
}

func newServer(t testing.TB, network, packages string, programs ...string) *Server {
	t.Helper()
	for _, program := range programs {
		if _, err := tool.Find(program); err != nil || os.Geteuid() != 0 {
			t.Skipf("needs root and %s: apt-get install %s", program, packages)
		}
	}
	s := &Server{t: t, network: network, dir: t.TempDir()}
	t.Cleanup(s.Stop)
	return s
}

// isolate returns the arguments of nsenter that run a command without the machine's own state.
func (s *Server) isolate(command ...string) []string {
	const setUp = `for dir in /run /dev/shm /var/log /var/lib/samba /var/cache/samba; do [ ! -d $dir ] || mount -t tmpfs tmpfs $dir || exit; done
ip link set lo up && mkdir /var/log/samba /run/samba ` + dataDir + ` && mount --bind "$0" ` + dataDir + ` && cd ` + dataDir + ` || exit
: > /run/empty; [ ! -f /etc/resolv.conf ] || mount --bind /run/empty /etc/resolv.conf
export KRB5_CONFIG=$PWD/krb5.conf KRB5_KDC_PROFILE=$PWD/kdc.conf
exec "$@"`
	return slices.Concat([]string{"--net=" + s.network, "unshare", "--mount-proc", "--pid", "--fork", "--kill-child", "sh", "-c", setUp, s.dir}, command)
}

// Run runs a command beside the server, and returns its output.
func (s *Server) Run(command ...string) (string, error) {
	ctx, cancel := context.WithTimeout(s.t.Context(), patience)
	defer cancel()
	result, err := tool.NewMachine().Run(ctx, tool.Cmd{Name: "nsenter", Args: s.isolate(command...)})
	if exit, ok := errors.AsType[*tool.ExitError](err); ok {
		return "", fmt.Errorf("%s: exit %d: %s%s", command[0], exit.Code, exit.Stdout, exit.Stderr)
	}
	return string(result.Stdout), err
}

// MustRun is Run, but ends the test if the command fails.
func (s *Server) MustRun(command ...string) string {
	s.t.Helper()
	out, err := s.Run(command...)
	s.must(err)
	return out
}

func (s *Server) must(err error) {
	s.t.Helper()
	if err != nil {
		s.t.Fatal(err)
	}
}

func (s *Server) writeFile(name, text string) {
	s.t.Helper()
	s.must(os.WriteFile(filepath.Join(s.dir, name), []byte(text), 0o600))
}

// Start restarts the server with a clock that is ahead by skew, and waits until it listens.
func (s *Server) Start(skew time.Duration) {
	s.t.Helper()
	s.Stop()
	command := []string{"sh", "-c", s.script}
	if skew != 0 {
		if _, err := tool.Find("faketime"); err != nil {
			s.t.Skip("needs faketime: apt-get install faketime")
		}
		command = append([]string{"faketime", "-f", fmt.Sprintf("%+d", int(skew.Seconds()))}, command...)
	}
	var err error
	s.process, err = tool.Start(tool.Spec{Name: "nsenter", Args: s.isolate(command...), Stdout: s.t.Output(), Stderr: s.t.Output(), OwnGroup: true})
	s.must(err)
	s.waitForPorts("until")
}

// Stop kills the server, and waits until it no longer listens.
func (s *Server) Stop() {
	s.t.Helper()
	if s.process == nil {
		return
	}
	s.must(s.process.Kill())
	s.process = nil
	if s.t.Context().Err() == nil {
		s.waitForPorts("while")
	}
}

// waitForPorts connects to each port until or while that succeeds.
func (s *Server) waitForPorts(loop string) {
	s.t.Helper()
	s.MustRun(append([]string{"timeout", "60", "bash", "-c", "for port; do " + loop + " (: </dev/tcp/" + Address + "/$port) 2>&-; do sleep 0.05; done; done", "bash"}, s.ports...)...)
}

func kerberosConfig(realm string) string {
	return fmt.Sprintf("[libdefaults]\ndefault_realm = %[1]s\ndns_lookup_kdc = false\nudp_preference_limit = 1\n[realms]\n%[1]s = {\nkdc = %s:88\n}\n", realm, Address)
}

// KerberosConfig returns the krb5.conf of a client.
func (s *Server) KerberosConfig() string { return filepath.Join(s.dir, "krb5.conf") }
