package node

import (
	"context"
	"fmt"
	"os"
	"slices"
	"strings"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers/calls"
	"github.com/cairn-storage/cairn/drivers/iscsi"
	"github.com/cairn-storage/cairn/drivers/lio"
)

// FCConfig configures Fibre Channel exports of volumes. They are disabled if the section is absent.
type FCConfig struct {
	Ports []string `toml:"ports"`
}

// portNames returns nil if the section allows all ports.
func (c *FCConfig) portNames() ([]string, error) {
	if len(c.Ports) == 0 {
		return nil, nil
	}
	names, err := cairn.ParsePortNames(strings.Join(c.Ports, ","))
	return names, prefixError("fc.ports", err)
}

func (c *FCConfig) validate() error {
	_, err := c.portNames()
	return wrapWithConfigKey("fc.ports", err)
}

func (*FCConfig) validateForStartup(Config) error { return nil }

func (c *FCConfig) checkForCluster(Config) error {
	_, err := c.findPorts()
	return err
}

func (*FCConfig) droppedValue(*cairn.Setting) string { return "" }

func (*FCConfig) footprint(Config) footprint {
	return footprint{modules: []string{"target_core_mod", "target_core_file", "target_core_iblock", "tcm_fc", "tcm_qla2xxx", "nf_tables"}}
}

// findPorts returns the ports of this machine that the section selects.
func (c *FCConfig) findPorts() ([]lio.Port, error) {
	names, err := c.portNames()
	if err != nil {
		return nil, err
	}
	ports, err := lio.FindPorts(os.DirFS("/sys"))
	switch {
	case err != nil:
		return nil, fmt.Errorf("ports of this machine: %w", err)
	case len(ports) == 0:
		return nil, fmt.Errorf("this machine has no port that can be a target; it needs FCoE in the mode VN2VN, or a QLogic adapter with the module option qlini_mode=disabled: %w", cairn.ErrNotSupported)
	}
	first := ports[0].Name
	if ports = slices.DeleteFunc(ports, func(p lio.Port) bool { return names != nil && !slices.Contains(names, p.Name) }); len(ports) == 0 {
		return nil, fmt.Errorf("fc.ports: has no port of this machine; add one, such as %s: %w", first, cairn.ErrNotSupported)
	}
	return ports, nil
}

func (c *FCConfig) open(ctx context.Context, n *Node, _ Config) (*protocolServer, error) {
	ctx, cancel := context.WithTimeout(ctx, clearTimeout)
	defer cancel()
	// The kernel blocks while the disk of an earlier process hangs.
	exporter, err := calls.Do(ctx, new(calls.Calls), "", func() (*iscsi.Exporter, error) { return c.newExporter(ctx, n) })
	if err != nil {
		return nil, prefixError("fc", err)
	}
	return &protocolServer{protocol: cairn.ProtocolFC, exporter: exporter}, nil
}

func (c *FCConfig) newExporter(ctx context.Context, n *Node) (*iscsi.Exporter, error) {
	ports, err := c.findPorts()
	if err != nil {
		return nil, err
	}
	server, err := lio.NewFibreChannel(ports, nil, n.logger)
	if err != nil {
		return nil, err
	}
	targets, err := server.Recover(ctx)
	if err != nil {
		return nil, err
	}
	createReservationDir(n.logger)
	var fabric iscsi.FibreChannel
	for _, port := range ports {
		fabric.Ports = append(fabric.Ports, port.Name)
	}
	exporter := iscsi.NewExporter(iscsi.Config{Server: server, Fabric: fabric, Guard: n.guard, Logger: n.logger})
	for _, target := range targets {
		exporter.Adopt(target)
	}
	server.StartAdmitting(func(err error) {
		n.loops.RecordResult(cairn.LoopID{Loop: cairn.LoopConnections, Instance: "fcoe"}, err)
	})
	return exporter, nil
}
