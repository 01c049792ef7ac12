package server

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/cairn-storage/cairn"
	peerv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/peer/v1"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// readConfigTimeout keeps a node that hangs from hiding the states of the others.
const readConfigTimeout = 5 * time.Second

// nodeConfig is a node's configuration, or why it is unknown.
type nodeConfig struct {
	node   *cairn.Node
	config *peerv1.ReadConfigResponse
	err    error
}

func (s *settingService) readConfig(ctx context.Context, node *cairn.Node) nodeConfig {
	switch {
	case s.cfg.Settings == nil:
		return nodeConfig{node: node, err: fmt.Errorf("settings: this server cannot read them: %w", cairn.ErrNotSupported)}
	case node.IsWitness:
		return nodeConfig{node: node, err: witnessError(node.Name, "has no settings besides its file")}
	case node.State == cairn.NodeDown && node.ID != s.cfg.Self:
		return nodeConfig{node: node, err: fmt.Errorf("%s: is down, and applies the cluster's settings when it is back: %w", node.Ref(), cairn.ErrUnavailable)}
	}
	ctx, cancel := context.WithTimeout(ctx, readConfigTimeout)
	defer cancel()
	config, err := s.cfg.Settings.ReadConfig(ctx, node.ID)
	if err != nil {
		err = fmt.Errorf("%s: its configuration cannot be read: %w", node.Ref(), err)
	}
	return nodeConfig{node, config, err}
}

func (c nodeConfig) stateOf(row *cairn.Setting) *pb.SettingState {
	section := c.config.GetSections()[row.Section]
	state, reason := cairn.SettingState(section.GetState()), section.GetReason()
	switch {
	case c.err != nil:
		state, reason = cairn.SettingUnknown, c.err.Error()
	case state == cairn.SettingInFile:
	case section.GetUpdatedAt() != row.UpdatedAt:
		state, reason = cairn.SettingPending, ""
	case section == nil:
		state = cairn.SettingOff
	}
	return &pb.SettingState{Node: c.node.Name, State: string(state), Reason: reason}
}

// ListSettings returns the protocols and repositories, with their state on each node.
func (s *settingService) ListSettings(ctx context.Context, req *pb.ListSettingsRequest) (*pb.ListSettingsResponse, error) {
	v, err := s.viewForRead(ctx, req.GetRead())
	if err != nil {
		return nil, err
	}
	nodes := slices.DeleteFunc(slices.Collect(v.NodesByName()), func(n *cairn.Node) bool { return n.IsWitness })
	configs := make([]nodeConfig, len(nodes))
	var reading sync.WaitGroup
	for i, node := range nodes {
		reading.Go(func() { configs[i] = s.readConfig(ctx, node) })
	}
	reading.Wait()
	rows := make(map[string]*cairn.Setting)
	for _, c := range configs {
		for section := range c.config.GetSections() {
			rows[section] = &cairn.Setting{Section: section}
		}
	}
	for row := range v.Settings() {
		rows[row.Section] = row
	}
	response := &pb.ListSettingsResponse{}
	for row := range maps.Values(rows) {
		setting := settingPB(row)
		for _, c := range configs {
			setting.Nodes = append(setting.Nodes, c.stateOf(row))
		}
		response.Settings = append(response.Settings, setting)
	}
	slices.SortFunc(response.Settings, func(a, b *pb.Setting) int {
		return cmp.Or(cmp.Compare(a.GetKind(), b.GetKind()), cmp.Compare(a.GetName(), b.GetName()))
	})
	return response, nil
}

// GetNodeConfig returns the values that are in effect on a node.
func (s *settingService) GetNodeConfig(ctx context.Context, req *pb.GetNodeConfigRequest) (*pb.GetNodeConfigResponse, error) {
	v, err := s.viewForRead(ctx, req.GetRead())
	if err != nil {
		return nil, err
	}
	node, err := findNode(v, cmp.Or(req.GetNode(), string(s.cfg.Self)))
	if err != nil {
		return nil, err
	}
	c := s.readConfig(ctx, node)
	return &pb.GetNodeConfigResponse{Node: node.Name, Values: c.config.GetValues()}, c.err
}
