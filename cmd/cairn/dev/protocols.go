package dev

import (
	"fmt"
	"os"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/cmd/cairn/node"
	"github.com/cairn-storage/cairn/drivers/ganesha"
	"github.com/cairn-storage/cairn/drivers/samba"
	"github.com/cairn-storage/cairn/drivers/tool"
	"github.com/cairn-storage/cairn/internal/fileserver/volumefs"
)

func canRun(server string) bool {
	_, err := tool.Find(server)
	return err == nil && os.Geteuid() == 0
}

// checkProtocols returns an error if this machine cannot run a requested file server.
func (c Config) checkProtocols() error {
	switch {
	case c.SMB && !canRun(samba.DefaultConfig().Binary):
		return fmt.Errorf("SMB: needs root and the packages samba, samba-vfs-modules and libnss-wrapper: %w", cairn.ErrPrecondition)
	case c.NFS && !canRun(ganesha.DefaultConfig().Binary):
		return fmt.Errorf("NFS: needs root and the packages nfs-ganesha and nfs-ganesha-vfs: %w", cairn.ErrPrecondition)
	}
	return nil
}

// addMissingSections adds what cfg requests to the member's configuration. OpenStack's clients
// expect NFS and iSCSI, so they are added with OpenStack if their servers can run.
func (m *member) addMissingSections(cfg Config, number int) error {
	addsOpenStack := cfg.OpenStack && m.config.OpenStack == nil
	addsNFS := m.config.NFS == nil && (cfg.NFS || addsOpenStack && canRun(ganesha.DefaultConfig().Binary))
	addsSMB := cfg.SMB && m.config.SMB == nil
	if !addsOpenStack && !addsNFS && !addsSMB {
		return nil
	}
	text, err := os.ReadFile(m.configFile)
	if err != nil {
		return fmt.Errorf("configuration: %w", err)
	}
	ports, err := findFreePorts(number, m.configuredAddresses()...)
	if err != nil {
		return err
	}
	if addsOpenStack {
		text = append(text, "\n[openstack]\n"...)
	}
	if addsNFS {
		// Manila's clients expect snapshots, which a dir pool takes only of NFS shares on volumes.
		ignoresSize := cfg.NFS || volumefs.CheckMachine() != nil
		text = fmt.Appendf(text, "\n[nfs]\nserver = \"ganesha\"\nport = %d\ngrace = \"3s\"\nignore_size = %t\n", ports[0], ignoresSize)
	}
	if addsOpenStack && m.config.ISCSI == nil && canRun("tgtd") {
		text = fmt.Appendf(text, "\n[iscsi]\nserver = \"tgt\"\nlisten = [\"127.0.0.1:%d\"]\n", ports[1])
	}
	if addsSMB {
		text = fmt.Appendf(text, "\n[smb]\nport = %d\nignore_size = true\n", ports[2])
	}
	if m.config, err = node.ParseConfig(text); err != nil {
		return fmt.Errorf("%s: %w", m.configFile, err)
	}
	return replaceFile(m.configFile, text, 0o600)
}

// configuredAddresses returns the loopback addresses at which the member will listen.
func (m *member) configuredAddresses() []string {
	taken := []string{m.config.Listen, m.config.Gossip, m.config.HTTP}
	if m.config.NBD != nil {
		taken = append(taken, m.config.NBD.Listen)
	}
	if m.config.ISCSI != nil {
		taken = append(taken, m.config.ISCSI.Listen...)
	}
	if m.config.NFS != nil {
		taken = append(taken, fmt.Sprintf("127.0.0.1:%d", m.config.NFS.Port))
	}
	if m.config.SMB != nil {
		taken = append(taken, fmt.Sprintf("127.0.0.1:%d", m.config.SMB.Port))
	}
	return taken
}
