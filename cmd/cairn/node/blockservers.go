package node

import (
	"context"
	"iter"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/actors/replica"
	"github.com/cairn-storage/cairn/cluster"
)

// blockServer describes the server of one block protocol. Its section is the field of ClientsConfig
// whose key is the protocol's name.
type blockServer struct {
	clusterKeys []string // see ClusterKeys
	liveKeys    []string // those of them that a running server follows
	// clusterDefaults has the keys that a file must specify, and a setting of the cluster need not.
	clusterDefaults map[string]string
	// section returns the protocol's section, and whether the configuration has it.
	section func(*Config) (blockSection, bool)
	// drillClient returns the client with which drills read a standby. It may be nil.
	drillClient func(*cluster.Node) replica.DrillClient
}

func blockServers() map[cairn.Protocol]blockServer {
	return map[cairn.Protocol]blockServer{
		cairn.ProtocolNBD: {
			clusterKeys: []string{"listen", "plain"}, clusterDefaults: map[string]string{"listen": "0.0.0.0:10809"},
			section: func(c *Config) (blockSection, bool) { return c.NBD, c.NBD != nil }, drillClient: newNBDDrillClient,
		},
		cairn.ProtocolNVMe: {
			clusterKeys: []string{"listen", "plain"}, liveKeys: []string{"plain"}, clusterDefaults: map[string]string{"listen": "0.0.0.0:4420"},
			section: func(c *Config) (blockSection, bool) { return c.NVMe, c.NVMe != nil },
		},
		cairn.ProtocolISCSI: {
			clusterKeys: []string{"server", "listen"}, clusterDefaults: map[string]string{"server": ISCSITgt},
			section: func(c *Config) (blockSection, bool) { return c.ISCSI, c.ISCSI != nil },
		},
		cairn.ProtocolISER: {
			clusterKeys: []string{"listen"},
			section:     func(c *Config) (blockSection, bool) { return c.ISER, c.ISER != nil },
		},
		cairn.ProtocolFC: {
			clusterKeys: []string{"ports"},
			section:     func(c *Config) (blockSection, bool) { return c.FC, c.FC != nil },
		},
	}
}

// blockSection is the section of the configuration that enables a block protocol.
type blockSection interface {
	validate() error
	// validateForStartup checks what depends on other sections.
	validateForStartup(Config) error
	// checkForCluster rejects a setting of the cluster that would not work on this node.
	checkForCluster(Config) error
	// droppedValue returns a secure value of the cluster's setting that the section lacks, or "".
	droppedValue(*cairn.Setting) string
	footprint(Config) footprint
	open(context.Context, *Node, Config) (*protocolServer, error)
}

// footprint is what a block server uses on its machine. Fields that do not apply, or whose keys are
// invalid, are zero.
type footprint struct {
	address    string // first host and port that clients get
	port       uint16
	tlsListen  string // listen address at which the server presents the node's certificate
	program    requirement
	childPorts []Port // listen addresses of that program
	modules    []string
}

// blockSection returns the section of a block protocol, or nil if the configuration lacks it.
func (c *Config) blockSection(protocol cairn.Protocol) blockSection {
	if server, ok := blockServers()[protocol]; ok {
		if section, has := server.section(c); has {
			return section
		}
	}
	return nil
}

// blockSections returns the enabled block protocols, in the order of cairn.Protocols.
func (c *Config) blockSections() iter.Seq2[cairn.Protocol, blockSection] {
	return func(yield func(cairn.Protocol, blockSection) bool) {
		for _, protocol := range cairn.Protocols(cairn.FormatBlock) {
			if section := c.blockSection(protocol); section != nil && !yield(protocol, section) {
				return
			}
		}
	}
}
