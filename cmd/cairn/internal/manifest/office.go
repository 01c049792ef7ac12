package manifest

import (
	"cmp"
	"slices"
	"strconv"
	"strings"

	"gopkg.in/yaml.v3"

	"github.com/cairn-storage/cairn"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// fileServer is the file server of a project. A plan never deletes one.
type fileServer struct {
	name, address string
	// network is the server's share network, which has its security services and its position.
	network *shareNetwork
}

// pendingFileServer is the key of projectPlanner.pending for a server that gets a security service.
const pendingFileServer = "file_server"

// hasNewServices accepts nil for both servers.
func (s *fileServer) hasNewServices(have *fileServer) bool {
	return s != nil && slices.ContainsFunc(s.network.services, func(name string) bool { return have == nil || !slices.Contains(have.network.services, name) })
}

// userGroup is a group of users, which access rules can name.
type userGroup struct {
	source
	name  string
	users []string
}

func (g *userGroup) ref() string { return "user-group/" + g.name }

func (p *parser) parseFileServer(n *yaml.Node) *fileServer {
	s := &fileServer{network: &shareNetwork{}}
	s.network.source = p.decodeObject(n, "file_server", map[string]field{
		"name":              p.resourceNameDecoder("file server", &s.name),
		"address":           p.nonEmptyTextDecoder(&s.address),
		"security_services": p.namesDecoder(&s.network.services),
	}, "name")
	s.name = strings.ToLower(s.name)
	s.network.name = s.name
	return s
}

func (p *parser) parseUserGroup(n *yaml.Node) *userGroup {
	g := &userGroup{}
	g.source = p.decodeObject(n, "user group", map[string]field{"name": p.nonEmptyTextDecoder(&g.name), "users": p.namesDecoder(&g.users)}, "name", "users")
	p.recordError(g.keyPosition("name"), cairn.CheckUserGroup(g.name))
	return g
}

// namesDecoder returns a decoder for a list of names, which it sorts and leaves not nil.
func (p *parser) namesDecoder(into *[]string) field {
	return func(n *yaml.Node) {
		names := []string{}
		p.decodeList(n, func(n *yaml.Node) {
			names = append(names, "")
			p.nonEmptyTextDecoder(&names[len(names)-1])(n)
		})
		slices.Sort(names)
		*into = slices.Compact(names)
	}
}

func (p *parser) parseWarnAt(n *yaml.Node) *int32 {
	text := p.decodeText(n)
	percent, err := strconv.ParseUint(text, 10, 8)
	if err != nil || percent > 99 {
		p.failf(p.positionOf(n), "warn_at %.60q: want a percentage from 1 to 99, or 0 for no warning", text)
	}
	return new(int32(percent))
}

// mergeOffice adds the file server and the user groups of one document to its project.
func (p *parser) mergeOffice(doc source, part, into *project) {
	if part.fileServer != nil {
		p.recordUniqueDeclaration(doc.keyPosition("file_server"), into.name, "file_server")
		into.fileServer = part.fileServer
	}
	for _, g := range part.userGroups {
		p.recordUniqueDeclaration(g.Position, into.name, g.ref())
	}
	into.userGroups, into.userGroupsAt = append(into.userGroups, part.userGroups...), cmp.Or(doc.keys["user_groups"], into.userGroupsAt)
}

// addFileServer adds the server of a network. Its shares are on it without naming that network.
func (p *project) addFileServer(live *pb.ShareNetwork) {
	network := &shareNetwork{id: live.GetId(), name: live.GetName(), description: new(live.GetDescription())}
	for _, service := range live.GetSecurityServices() {
		network.services = append(network.services, service.GetName())
	}
	ipv4 := live.GetSubnets()[0].GetIpv4()
	_, bits, _ := strings.Cut(ipv4.GetCidr(), "/")
	p.fileServer = &fileServer{name: live.GetName(), address: ipv4.GetFirst() + "/" + bits, network: network}
	for _, s := range p.shares {
		switch {
		case s.network == live.GetName():
			s.network, s.isOnFileServer = "", new(true)
		case s.network == "" && s.protocol == string(cairn.ProtocolSMB):
			s.isOnFileServer = new(false)
		}
	}
}

func (p *project) encodeOffice(m mapping) {
	if s := p.fileServer; s != nil {
		server := newMapping()
		server.addString("name", s.name)
		server.addString("address", s.address)
		addList(server, "security_services", s.network.services, stringNode)
		m.add("file_server", server.Node)
	}
	addList(m, "user_groups", p.userGroups, func(g *userGroup) *yaml.Node {
		group := newMapping()
		group.addString("name", g.name)
		addList(group, "users", g.users, stringNode)
		return group.Node
	})
}

// planFileServer runs after the shares are planned, because a new SMB share is on the server unless
// it is created first.
func (p *projectPlanner) planFileServer() {
	want, have := p.want.fileServer, p.have.fileServer
	if want == nil {
		return
	}
	s, at := p.newObjectPlanner("share-server/"+want.name, ""), want.network.Position
	switch {
	case have == nil:
		s.addChange(at, stagePrepare, Create, &pb.CreateFileServerRequest{Project: s.project, Name: want.name, Address: want.address}, "create")
		s.isPending, have = true, &fileServer{network: &shareNetwork{id: want.name}}
	case want.name != have.name || want.address != "" && want.address != have.address && !strings.HasPrefix(have.address, want.address+"/"):
		p.recordError(at.preconditionf("file_server: the project has %s at %s, which cannot change; declare that one", have.name, have.address))
		return
	}
	s.isPending = s.isPending || slices.ContainsFunc(want.network.services, func(name string) bool { return p.pending["security-service/"+name] })
	s.planNetworkUpdate(want.network, have.network)
}

// checkFileServerOfShare rejects a key file_server that the plan cannot fulfill. have is nil for a
// new share.
func (p *projectPlanner) checkFileServerOfShare(want, have *share) {
	if want.isOnFileServer == nil {
		return
	}
	switch at, isOn := want.keyPosition("file_server"), *want.isOnFileServer; {
	case have != nil:
		if isOn != *cmp.Or(have.isOnFileServer, new(false)) {
			p.recordError(at.preconditionf("%s: apply moves no share to or from a file server; remove the key, or see: cairn share-server create --help", want.ref()))
		}
	case isOn && p.have.fileServer == nil && p.want.fileServer == nil:
		p.recordError(at.preconditionf("%s: the project has no file server; declare it under file_server", want.ref()))
	case !isOn && p.have.fileServer != nil && want.network == "" && *cmp.Or(want.address, new("")) == "":
		p.recordError(at.preconditionf("%s: a new SMB share is on the project's file server; give it a service_address, or remove the key", want.ref()))
	}
}

// creationStage returns when a new share is created.
func (p *projectPlanner) creationStage(want *share) Stage {
	if want.isOnFileServer != nil && !*want.isOnFileServer && p.have.fileServer == nil && want.network == "" {
		return stagePrepare
	}
	return stageCreate
}

func (p *projectPlanner) planUserGroups() {
	current, declared := indexBy(p.have.userGroups, (*userGroup).ref), indexBy(p.want.userGroups, (*userGroup).ref)
	for _, want := range p.want.userGroups {
		if added := missingUsers(want, cmp.Or(current[want.ref()], &userGroup{})); len(added) > 0 {
			p.newObjectPlanner(want.ref(), "").addChange(want.Position, stagePrepare, Create,
				&pb.UpdateUserGroupRequest{Project: p.want.name, Group: want.name, Add: added}, "add %s", strings.Join(added, ", "))
			p.pending[want.ref()] = true
		}
	}
	for _, have := range p.have.userGroups {
		want := cmp.Or(declared[have.ref()], &userGroup{source: source{Position: p.want.userGroupsAt}})
		if removed := missingUsers(have, want); len(removed) > 0 && want.Line != 0 && p.shouldPrune() {
			s := &objectPlanner{planner: p.planner, project: p.want.name, ref: have.ref()}
			s.addChange(want.Position, stagePrune, Delete, &pb.UpdateUserGroupRequest{Project: s.project, Group: have.name, Remove: removed}, "membership of %s", strings.Join(removed, ", "))
		}
	}
}

// missingUsers returns the users of g that other lacks. Login names ignore case.
func missingUsers(g, other *userGroup) []string {
	known := indexBy(other.users, strings.ToLower)
	return slices.DeleteFunc(slices.Clone(g.users), func(user string) bool { return known[strings.ToLower(user)] != "" })
}
