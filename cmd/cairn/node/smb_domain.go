package node

import (
	"context"
	"fmt"
	"net/netip"
	"path/filepath"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/actors/replica"
	"github.com/cairn-storage/cairn/drivers/samba"
	"github.com/cairn-storage/cairn/internal/fileserver/nodedomain"
)

// SMBDomainConfig joins the node's own Samba to an Active Directory domain.
type SMBDomainConfig struct {
	Name         string   `toml:"name"`
	Computer     string   `toml:"computer"`
	User         string   `toml:"user"`
	PasswordFile string   `toml:"password_file"`
	OU           string   `toml:"ou"`
	Servers      []string `toml:"servers"`
	DNS          []string `toml:"dns"`
	Leave        bool     `toml:"leave"`
}

func (c *SMBDomainConfig) settings() nodedomain.Settings {
	return nodedomain.Settings{
		Directory: cairn.Directory{Domain: c.Name, Servers: c.Servers, DNS: c.DNS, User: c.User, OU: c.OU},
		Computer:  c.Computer, PasswordFile: c.PasswordFile, Leave: c.Leave,
	}
}

func (c *SMBDomainConfig) validate() error {
	if c.Name == "" || c.User == "" || !filepath.IsAbs(c.PasswordFile) {
		return wrapWithConfigKey("smb.domain", fmt.Errorf("smb.domain: want a name, a user, and the absolute path of its password_file: %w", cairn.ErrInvalid))
	}
	return wrapWithConfigKey("smb.domain", prefixError("smb.domain", c.settings().Validate()))
}

func (n *Node) openSMBDomain(ctx context.Context, exporter *samba.Exporter, addresses []netip.Addr) *nodedomain.Membership {
	id := n.member.Identity()
	return nodedomain.Open(ctx, nodedomain.Config{
		Settings: n.config.SMB.Domain.settings(), Addresses: addresses, Samba: exporter,
		IdentityFile: filepath.Join(n.config.DataDir, "samba", "identity"), Node: id.Node, Key: id.ClusterKey,
		Report: n.newLoopResultRecorder(cairn.LoopDomain), Logger: n.logger,
	})
}

// wakeReplicasOnDomainChange makes shares with domain rules follow the domain without a backoff.
func (n *Node) wakeReplicasOnDomainChange(ctx context.Context) {
	replica.WaitForLogCatchUp(ctx, n.member, announceInterval)
	for {
		select {
		case <-n.domain.Changed():
			n.actor.InvalidateExports(cairn.ProtocolSMB)
			n.waker.Dispatch(nil)
		case <-ctx.Done():
			return
		}
	}
}
