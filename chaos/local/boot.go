package local

import (
	"crypto/rand"
	"fmt"
	"os"
	"path/filepath"
)

const kernelBootID = "/proc/sys/kernel/random/boot_id"

func (s *Server) bootIDFile() string { return filepath.Join(s.Dir, "boot_id") }

// ChangeBootID makes the stopped server's machine look rebooted from the next start on. That start
// needs root.
func (s *Server) ChangeBootID() error {
	if err := os.WriteFile(s.bootIDFile(), []byte(rand.Text()+"\n"), 0o600); err != nil {
		return fmt.Errorf("server %s: %w", s.Name, err)
	}
	return nil
}

// withBootID wraps a command so that it sees the server's boot ID, if that has ever changed. Like a
// container runtime, it mounts a file over the kernel's in a new mount namespace. The wrapper
// executes the command without forking.
func (s *Server) withBootID(name string, args []string) (string, []string) {
	if _, err := os.Stat(s.bootIDFile()); err != nil {
		return name, args
	}
	script := `mount --bind "$0" ` + kernelBootID + ` && exec "$@"`
	return "unshare", append([]string{"--mount", "--propagation", "slave", "--", "sh", "-c", script, s.bootIDFile(), name}, args...)
}
