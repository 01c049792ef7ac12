package sandbox

import (
	"cmp"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"os"
	"strconv"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers/tool"
)

// discoveryID is the user and group of the daemons that announce a server. They parse the packets of
// any neighbor, so they get no access to the shares.
const discoveryID = 65533

// stableRunTime is how long a restarted daemon must run to end its warning.
const stableRunTime = 5 * time.Second

const avahiConfig = `[server]
use-ipv6=no
allow-interfaces=` + linkName + `
enable-dbus=no
[wide-area]
enable-wide-area=no
[publish]
publish-hinfo=no
publish-workstation=no
`

const avahiService = `<?xml version="1.0" standalone="no"?>
<service-group>
  <name replace-wildcards="yes">%h</name>
  <service><type>_smb._tcp</type><port>445</port></service>
</service-group>
`

// announce runs the daemons that let clients find the server by name, until the child exits. The
// gate silences them with the server. Clients can use the address without them, so a missing
// program is only logged.
func (c *child) announce(_ context.Context, id cairn.ShareServerID) (any, error) {
	// Windows recognizes a machine by this ID, so it must be the same on each node.
	machine := sha256.Sum256([]byte(id))
	err := errors.Join(os.MkdirAll("/etc/avahi/services", 0o755),
		appendLine("/etc/passwd", fmt.Sprintf("avahi:x:%[1]d:%[1]d::/:/bin/false", discoveryID)), appendLine("/etc/group", fmt.Sprintf("avahi:x:%d:", discoveryID)))
	for path, text := range map[string]string{
		"/etc/machine-id": fmt.Sprintf("%x\n", machine[:16]), "/etc/avahi/avahi-daemon.conf": avahiConfig, "/etc/avahi/services/smb.service": avahiService,
	} {
		err = errors.Join(err, os.WriteFile(path, []byte(text), 0o644))
	}
	if err != nil {
		return nil, fmt.Errorf("discovery: %w", err)
	}
	user, name := strconv.Itoa(discoveryID), c.settings.Hostname
	go c.superviseAnnouncer(id, "wsdd2", "Windows", "setpriv", "--reuid", user, "--regid", user, "--clear-groups", "wsdd2", "-4", "-i", linkName, "-H", name, "-N", name, "-G", "WORKGROUP")
	go c.superviseAnnouncer(id, "avahi-daemon", "macOS", "avahi-daemon", "--no-chroot", "--no-rlimits", "--no-proc-title")
	return nil, nil
}

// superviseAnnouncer also starts a program that is installed later.
func (c *child) superviseAnnouncer(id cairn.ShareServerID, program, clients string, command ...string) {
	loop := cairn.LoopID{Loop: cairn.LoopDiscovery, Instance: string(id) + "/" + program}
	run := func(context.Context) error {
		if _, err := tool.Find(program); err != nil {
			c.warn(loop, nil)
			return err
		}
		err := runAnnouncer(command, func() { c.warn(loop, nil) })
		c.warn(loop, fmt.Errorf("%s does not run, so %s finds the server only by DNS or its address: %w", program, clients, err))
		return err
	}
	previous := ""
	tool.Supervise(context.Background(), time.Second, run, func(err error, _ time.Duration) {
		if err.Error() != previous {
			c.logger.Warn(program+" does not run, so "+clients+" finds the server only by DNS or its address", "error", err)
		}
		previous = err.Error()
	})
}

// runAnnouncer returns why the command has ended. It calls onStable once that has run for a while.
func runAnnouncer(command []string, onStable func()) error {
	last := ""
	log := &tool.Lines{Each: func(line string) { last = line }}
	process, err := tool.Start(tool.Spec{Name: command[0], Args: command[1:], Stdout: log, Stderr: log, OwnGroup: true})
	if err != nil {
		return err
	}
	select {
	case <-process.Done():
	case <-time.After(stableRunTime):
		onStable()
	}
	err = cmp.Or(process.Wait(), errors.New("exit 0"))
	return fmt.Errorf("%w: %s", err, last)
}

func appendLine(path, line string) error {
	text, err := os.ReadFile(path)
	if err != nil {
		return err
	}
	return os.WriteFile(path, fmt.Appendln(text, line), 0o644)
}
