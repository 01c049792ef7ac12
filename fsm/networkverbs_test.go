package fsm

import (
	"cmp"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/cairn-storage/cairn"
)

// networkVerbs maps the test script verbs for share networks to their command builders. Scripts
// name a server by one of its shares, or by its ID.
var networkVerbs = map[string]func(*story, *args) Command{
	"create-range": func(_ *story, a *args) Command {
		segment, subnet := parseSegment(a.positionalArg(1)), takeSubnet(a).Subnet
		return &CreateSegmentRange{cairn.SegmentRange{
			Name: a.positionalArg(0), Physical: segment.Physical, Kind: segment.Kind, First: segment.Tag, Last: cmp.Or(a.takeInt("last"), segment.Tag),
			Project: cairn.ProjectID(a.takeValue("project", "")), IPv4: subnet.IPv4, IPv6: subnet.IPv6, MTU: subnet.MTU, Neutron: a.hasFlag("neutron"),
		}}
	},
	"put-alert":    func(_ *story, a *args) Command { return &PutAlert{cairn.Alert{Name: a.positionalArg(0)}} },
	"delete-alert": func(_ *story, a *args) Command { return &DeleteAlert{a.positionalArg(0)} },
	"record-alert": func(s *story, a *args) Command {
		c := &RecordAlert{Name: a.positionalArg(0), Reported: []cairn.Problem{{Owner: "n1"}}}
		if row := s.m.View().Alert(c.Name); row != nil && !a.hasFlag("stale") {
			c.UpdatedAt = row.UpdatedAt
		}
		return c
	},
	"add-addresses": func(_ *story, a *args) Command {
		return newRangeCommand(a.positionalArg(0), a.positionalArg(1), a.positionalArg(2))
	},
	"put-setting": func(s *story, a *args) Command {
		row := cairn.Setting{Section: a.positionalArg(0), Values: map[string]string{}}
		for _, key := range []string{"grace", cairn.SettingMembers} {
			if value := a.takeValue(key, ""); value != "" {
				row.Values[key] = value
			}
		}
		if old := s.m.View().Setting(row.Section); old != nil && !a.hasFlag("stale") {
			row.UpdatedAt = old.UpdatedAt
		}
		return &PutSetting{row}
	},
	"delete-setting":   func(_ *story, a *args) Command { return &DeleteSetting{a.positionalArg(0)} },
	"remove-addresses": func(_ *story, a *args) Command { return &RemoveAddressRange{a.positionalArg(0), a.hasFlag("keep")} },
	"assign-address":   func(_ *story, a *args) Command { return &AssignServiceAddress{cairn.ShareID(a.positionalArg(0))} },
	"delete-range":     func(_ *story, a *args) Command { return &DeleteSegmentRange{a.positionalArg(0)} },
	"create-network": func(_ *story, a *args) Command {
		name := a.positionalArg(0)
		return &CreateShareNetwork{cairn.ShareNetwork{
			ID: cairn.ShareNetworkID("w-" + name), Project: cairn.ProjectID(a.takeValue("project", "web")), Details: cairn.Details{Name: name},
			SecurityServices: takeIDs[cairn.SecurityServiceID](a, "attach"),
		}, []NewSubnet{takeSubnet(a)}}
	},
	"update-network": func(_ *story, a *args) Command {
		c := &UpdateShareNetwork{
			ID: cairn.ShareNetworkID(a.positionalArg(0)), RemoveSubnets: takeIDs[cairn.SubnetID](a, "remove"),
			Detach: takeIDs[cairn.SecurityServiceID](a, "detach"), Attach: takeIDs[cairn.SecurityServiceID](a, "attach"),
		}
		if name := a.takeValue("name", ""); name != "" {
			c.Name = &name
		}
		if a.named["subnet"] != "" {
			c.AddSubnets = []NewSubnet{takeSubnet(a)}
		}
		return c
	},
	"delete-network": func(_ *story, a *args) Command { return &DeleteShareNetwork{cairn.ShareNetworkID(a.positionalArg(0))} },
	"create-service": func(_ *story, a *args) Command {
		name := a.positionalArg(0)
		return &CreateSecurityService{cairn.SecurityService{
			ID: cairn.SecurityServiceID("d-" + name), Project: cairn.ProjectID(a.takeValue("project", "web")), Details: cairn.Details{Name: name},
			Kind:      cairn.SecurityServiceKind(a.positionalArg(1)),
			Directory: cairn.Directory{Domain: a.takeValue("domain", ""), NFSSecurity: takeIDs[string](a, "nfs")},
		}}
	},
	"update-service": func(_ *story, a *args) Command {
		c := &UpdateSecurityService{ID: cairn.SecurityServiceID(a.positionalArg(0))}
		if kind := a.takeValue("kind", ""); kind != "" {
			c.Kind = new(cairn.SecurityServiceKind(kind))
		}
		if password := a.takeValue("password", ""); password != "" {
			c.SealedPassword = new([]byte(password))
		}
		return c
	},
	"delete-service": func(_ *story, a *args) Command {
		return &DeleteSecurityService{cairn.SecurityServiceID(a.positionalArg(0))}
	},
	"declare": func(_ *story, a *args) Command {
		c := &DeclareServerSupport{Node: cairn.NodeID(a.positionalArg(0))}
		c.Support.MaxShares, c.Support.MaxSize = a.takeInt("max-shares"), a.parseSize(a.takeValue("max-size", "0"))
		for _, segment := range a.pos[1:] {
			s := parseSegment(segment)
			c.Support.Networks = append(c.Support.Networks, cairn.PhysicalNetwork{Name: s.Physical, Kinds: []cairn.SegmentKind{s.Kind}})
		}
		return c
	},
	"manage-server": func(_ *story, a *args) Command {
		return &ManageShareServer{
			ID: cairn.ShareServerID(a.positionalArg(0)), Name: a.takeValue("name", ""), Network: cairn.ShareNetworkID(a.positionalArg(1)),
			Node: cairn.NodeID(a.positionalArg(2)), Addresses: a.pos[3:],
		}
	},
	"file-server": func(_ *story, a *args) Command {
		name := a.positionalArg(0)
		return &CreateFileServer{
			ID: cairn.ShareServerID("v-" + name), Network: cairn.ShareNetworkID("w-" + name), Subnet: "subnet", Name: name,
			Project: cairn.ProjectID(a.takeValue("project", "web")), Address: a.takeValue("address", ""), Shares: takeIDs[cairn.ShareID](a, "move"),
		}
	},
	"delete-server": func(s *story, a *args) Command {
		return &DeleteShareServer{s.findServer(a).ID, a.hasFlag("keep-account")}
	},
	"expire-server": func(s *story, a *args) Command {
		server := s.findServer(a)
		return &ExpireShareServer{server.Node, server.ID, server.UnusedSince - a.takeInt("older")}
	},
	"report-server": func(s *story, a *args) Command {
		server := s.findServer(a)
		c := &ReportShareServer{
			Node: cairn.NodeID(a.takeValue("node", string(server.Holder))), ID: server.ID, Generation: server.Generation - uint64(a.takeInt("older")), Stopped: a.hasFlag("stopped"),
		}
		if message := a.takeValue("fault", ""); message != "" {
			c.Fault = cairn.Fault{Code: cairn.FaultPrecondition, Message: message}
		}
		if identity := a.takeValue("identity", ""); identity != "" {
			c.SealedIdentity = new([]byte(identity))
		}
		if id := a.takeValue("port", ""); id != "" || a.hasFlag("port-lost") {
			c.Port = &ServerPort{id, a.takeValue("address", "")}
		}
		return c
	},
	"move-server": func(s *story, a *args) Command {
		c := newServerMove(s.m.View(), s.findServer(a), cairn.NodeID(a.positionalArg(1)), s.nextTaskID(a))
		c.Held, c.Copies = a.hasFlag("held"), c.Copies[a.takeInt("without"):]
		return c
	},
	"cut-over-server": func(s *story, a *args) Command { return &CutOverShareServer{s.findServer(a).ID} },
	"cancel-member-move": func(s *story, a *args) Command {
		move := s.m.View().Move(cairn.ShareID(a.positionalArg(0)))
		return &StopTask{Share: move.Share, Task: move.ID}
	},
	"cancel-server-move": func(s *story, a *args) Command { return &CancelShareServerMove{s.findServer(a).ID} },
	"reunite-server": func(s *story, a *args) Command {
		r := s.m.View().Replica(cairn.ReplicaID(a.positionalArg(0)))
		return &ReuniteShareServer{r.ID, r.Epoch}
	},
	"advance-server": func(s *story, a *args) Command {
		server := s.findServer(a)
		return &AdvanceShareServerMove{server.Node, server.ID, server.Move.ID}
	},
}

// newServerMove returns a move that copies shares to the target's pool "fast".
func newServerMove(v *View, server *cairn.ShareServer, target cairn.NodeID, id cairn.TaskID) *MoveShareServer {
	c := &MoveShareServer{ID: server.ID, Move: id, Target: target}
	for share := range v.LiveSharesOfServer(server) {
		if v.ReplicaOn(share, target) == nil {
			c.Copies = append(c.Copies, MemberCopy{share.ID, Placement{cairn.ReplicaID("r-" + share.Name + "-" + string(id)), cairn.MakePoolID(target, "fast")}})
		}
	}
	return c
}

// findServer returns the server that the first argument names by its ID, a share or an address.
func (s *story) findServer(a *args) *cairn.ShareServer {
	v, name := s.m.View(), a.positionalArg(0)
	for server := range v.ShareServers("") {
		if share := v.Share(cairn.ShareID(name)); string(server.ID) == name || share != nil && share.Server == server.ID || slices.Contains(server.Addresses, name) {
			return server
		}
	}
	return &cairn.ShareServer{ID: cairn.ShareServerID(name)}
}

func takeIDs[ID ~string](a *args, key string) (ids []ID) {
	for _, id := range strings.FieldsFunc(a.takeValue(key, ""), func(r rune) bool { return r == ',' }) {
		ids = append(ids, ID(id))
	}
	return ids
}

// parseSegment parses PHYSICAL[:KIND[:TAG]].
func parseSegment(text string) cairn.Segment {
	parts := strings.Split(text+"::", ":")
	tag, _ := strconv.ParseInt(parts[2], 10, 64) // A missing tag is 0.
	return cairn.Segment{Physical: parts[0], Kind: cairn.SegmentKind(parts[1]), Tag: tag}
}

// takeSubnet parses a subnet, whose addresses have the form v4=CIDR,FIRST,LAST,GATEWAY.
func takeSubnet(a *args) NewSubnet {
	addressing := func(key string) cairn.Addressing {
		parts := strings.Split(a.takeValue(key, "")+",,,", ",")
		return cairn.Addressing{CIDR: parts[0], First: parts[1], Last: parts[2], Gateway: parts[3]}
	}
	added := NewSubnet{RecordOnly: a.hasFlag("record-only"), Subnet: cairn.Subnet{
		ID: cairn.SubnetID(a.takeValue("subnet", "u1")), Zone: a.takeValue("zone", ""), Segment: parseSegment(a.takeValue("segment", "")),
		IPv4: addressing("v4"), IPv6: addressing("v6"), MTU: a.takeInt("mtu"),
	}}
	for _, segment := range takeIDs[string](a, "neutron-segments") {
		added.Subnet.Neutron, added.NeutronSegments = cairn.NeutronSubnet{Network: "net", Subnet: "sub"}, append(added.NeutronSegments, parseSegment(segment))
	}
	return added
}

// renderNetworkTableRow is like renderRow, for the tables of share networks.
func renderNetworkTableRow(v *View, c Change) (row string, isNetworkTable bool) {
	switch c.Table {
	case TableSegmentRanges:
		return renderRowIfNotNil(getRow(v.segmentRanges, c.Key), func(r *cairn.SegmentRange) string {
			return fmt.Sprintf("range %s: %s %s %d-%d project=%q", r.Name, r.Physical, r.Kind, r.First, r.Last, r.Project)
		}), true
	case TableRepositories:
		return renderRowIfNotNil(getRow(v.repositories, c.Key), func(r *cairn.RepositoryState) string {
			return fmt.Sprintf("repository %s: version=%d damage=%q", r.Name, r.Version, r.Damage)
		}), true
	case TableMemberships:
		return renderRowIfNotNil(getRow(v.memberships, c.Key), func(m *cairn.Membership) string {
			return fmt.Sprintf("user %s is in group %s of %s", m.User, m.Group, m.Project)
		}), true
	case TableAlerts:
		return renderRowIfNotNil(v.Alert(c.Key), func(a *cairn.Alert) string { return fmt.Sprintf("alert %s: %d reported", a.Name, len(a.Reported)) }), true
	case TableSettings:
		return renderRowIfNotNil(getRow(v.settings, c.Key), func(s *cairn.Setting) string { return fmt.Sprintf("setting %s: %v", s.Section, s.Values) }), true
	case TableAddressRanges:
		return renderRowIfNotNil(getRow(v.addressRanges, c.Key), func(r *cairn.AddressRange) string {
			return fmt.Sprintf("addresses %s: %s-%s assigned=%q", r.Name, r.First, r.Last, r.Assigned)
		}), true
	case TableSegments:
		return renderRowIfNotNil(getRow(v.segments, c.Key), func(u *segmentUse) string {
			return fmt.Sprintf("segment %s has %d subnets of %s", u.Segment, u.Subnets, u.Project)
		}), true
	case TableShareNetworks:
		return renderRowIfNotNil(getRow(v.networks, c.Key), func(n *cairn.ShareNetwork) string {
			text := fmt.Sprintf("network %s/%s services=%v deleting=%v", n.Project, n.Name, n.SecurityServices, n.Deleting)
			for _, s := range n.Subnets {
				text += fmt.Sprintf("; %s zone=%q %s %v %v mtu=%d", s.ID, s.Zone, s.Segment, s.IPv4, s.IPv6, s.MTU)
			}
			return text
		}), true
	case TableSecurityServices:
		return renderRowIfNotNil(getRow(v.securityServices, c.Key), func(s *cairn.SecurityService) string {
			return fmt.Sprintf("service %s/%s %s password=%q", s.Project, s.Name, s.Kind, s.SealedPassword)
		}), true
	case TableShareServers:
		return renderRowIfNotNil(getRow(v.servers, c.Key), renderServer), true
	}
	return "", false
}

func renderServer(s *cairn.ShareServer) string {
	text := fmt.Sprintf("server %s %v %s on %s, held by %s, generation %d: %s", s.Name, s.Addresses, s.Failover, s.Node, s.Holder, s.Generation, s.Status())
	for _, detail := range []struct {
		applies bool
		text    string
	}{
		{!s.Fault.Healthy(), s.Fault.Message},
		{s.Port != "", "port " + s.Port},
		{s.UnusedSince != 0, "unused"},
		{len(s.SealedIdentity) > 0, "identity " + string(s.SealedIdentity)},
		{s.Move.ID != "", strings.TrimSpace(fmt.Sprintf("move to %s %s %s", s.Move.Target, s.Move.State, s.Move.Fault.Message))},
	} {
		if detail.applies {
			text += "; " + detail.text
		}
	}
	return text
}

// renderServers lists each server with its shares, their nodes and their faults.
func renderServers(v *View) string {
	var out strings.Builder
	for network := range v.ShareNetworks("") {
		for server := range v.ShareServersIn(network.ID) {
			fmt.Fprintf(&out, "%s: %s\n", network.Name, renderServer(server))
			for share := range v.SharesOfServer(server) {
				line := fmt.Sprintf("  %s active on %s of %v %s", share.Name, v.Replica(share.Active).Node, v.replicaNodes(share), share.Fault.Message)
				out.WriteString(strings.TrimRight(line, " ") + "\n")
			}
		}
		for share := range scanIndex(v.shares, sharesByServer, ownerKey(network.ID)+ownerKey("")) {
			fmt.Fprintf(&out, "%s: %s has no server: %s\n", network.Name, share.Name, share.Fault.Message)
		}
	}
	return cmp.Or(out.String(), "none\n")
}
