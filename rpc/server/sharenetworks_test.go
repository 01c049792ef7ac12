package server

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
	"github.com/cairn-storage/cairn/internal/seal"
	"github.com/cairn-storage/cairn/rpc/client"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// newNetworkCluster returns a cluster of three nodes, of which n1 and n2 reach the physical network
// "overlay". Any project can use its tags 100 to 199.
func newNetworkCluster(t *testing.T) *testCluster {
	c := newTestCluster(t, 3)
	for node := range c.machine.View().Nodes() {
		pool := *c.machine.View().Pool(cairn.MakePoolID(node.ID, "data"))
		pool.Protocols = []cairn.Protocol{cairn.ProtocolNFS, cairn.ProtocolSMB, cairn.ProtocolWebDAV}
		pool.Capabilities = slices.Sorted(slices.Values(append(slices.Clone(pool.Capabilities), cairn.CapLiveSnapshot, cairn.CapTenantNFS)))
		c.mustApply(&fsm.RegisterPools{Node: node.ID, Pools: []cairn.Pool{pool}})
		if node.Name != "n3" {
			c.mustApply(&fsm.DeclareServerSupport{Node: node.ID, Support: cairn.ShareServerSupport{
				Networks: []cairn.PhysicalNetwork{{Name: "overlay", Kinds: []cairn.SegmentKind{cairn.SegmentVXLAN}}},
			}})
		}
	}
	_, err := c.adminClient().Networks().CreateSegmentRange(t.Context(), &pb.CreateSegmentRangeRequest{Range: &pb.SegmentRange{
		Name: "tenants", PhysicalNetwork: "overlay", Kind: "vxlan", FirstTag: 100, LastTag: 199,
		Ipv4: &pb.Addressing{Cidr: "10.0.0.0/24", First: "10.0.0.200", Last: "10.0.0.250"},
	}})
	c.expectError(err, nil, "")
	return c
}

// expectError stops the test unless err wraps want and contains the text. want may be nil.
func (c *testCluster) expectError(err, want error, text string) {
	c.t.Helper()
	if !errors.Is(err, want) || err != nil && !strings.Contains(err.Error(), text) {
		c.t.Fatalf("got %v, want %v with %q", err, want, text)
	}
}

func (c *testCluster) createNetwork(api *client.Client, name string, services ...string) *pb.ShareNetwork {
	c.t.Helper()
	response, err := api.Networks().CreateShareNetwork(c.t.Context(), &pb.CreateShareNetworkRequest{Name: name, Subnets: []*pb.Subnet{{}}, SecurityServices: services})
	c.expectError(err, nil, "")
	return response.GetNetwork()
}

const testPassword = "s3cret-Pw"

func newServiceRequest(name string) *pb.CreateSecurityServiceRequest {
	return &pb.CreateSecurityServiceRequest{
		Name: name, Kind: "active_directory", Password: testPassword, Directory: &pb.Directory{Domain: "Corp.Example", Dns: []string{"10.0.0.2"}, User: "joiner"},
	}
}

func (c *testCluster) createService(api *client.Client, name string) *pb.SecurityService {
	c.t.Helper()
	response, err := api.SecurityServices().CreateSecurityService(c.t.Context(), newServiceRequest(name))
	c.expectError(err, nil, "")
	return response.GetService()
}

// createShareIn creates an available share on n1.
func (c *testCluster) createShareIn(api *client.Client, network, name string) *pb.Share {
	c.t.Helper()
	response, err := api.Shares().CreateShare(c.t.Context(), &pb.CreateShareRequest{Name: name, Size: gib, Network: network, Zone: "z1"})
	c.expectError(err, nil, "")
	c.reconcileReplicas()
	return response.GetShare()
}

// reportServer reports the server's current generation as its holder would.
func (c *testCluster) reportServer(id string, report fsm.ReportShareServer) {
	c.t.Helper()
	row := c.machine.View().ShareServer(cairn.ShareServerID(id))
	report.Node, report.ID, report.Generation = row.Holder, row.ID, row.Generation
	c.mustApply(&report)
}

func TestShareNetworkLifecycle(t *testing.T) {
	c, ctx := newNetworkCluster(t), t.Context()
	mia := c.newUserClient("mia", cairn.UserMember, "a", "n2")
	networks := mia.Networks()
	c.createService(mia, "old")
	c.createService(mia, "new")
	var id string
	for _, m := range []*pb.Mutation{{DryRun: true}, newMutation("create"), newMutation("create")} {
		created, err := networks.CreateShareNetwork(ctx, &pb.CreateShareNetworkRequest{
			Mutation: m, Name: "lan", SecurityServices: []string{"old"}, Subnets: []*pb.Subnet{{}, {Id: testID(7), RecordOnly: true, Annotations: map[string]string{"k": "v"}}},
		})
		c.expectError(err, nil, "")
		subnets := created.GetNetwork().GetSubnets()
		if subnets[0].GetSegment().GetTag() != 100 || subnets[0].GetIpv4().GetCidr() != "10.0.0.0/24" || subnets[1].GetId() != testID(7) || !subnets[1].GetRecordOnly() {
			t.Errorf("%v: %v", m, created)
		}
		id = created.GetNetwork().GetId()
	}
	for range 2 { // The retry no longer finds the old name.
		updated, err := networks.UpdateShareNetwork(ctx, &pb.UpdateShareNetworkRequest{
			Mutation: newMutation("update"), Network: "lan", Name: new("office"), Detach: []string{"old"}, Attach: []string{"new"},
			RemoveSubnets: []string{testID(7)}, AddSubnets: []*pb.Subnet{{Zone: "z2"}},
		})
		c.expectError(err, nil, "")
		if n := updated.GetNetwork(); n.GetSecurityServices()[0].GetName() != "new" || len(n.GetSubnets()) != 2 || n.GetSubnets()[1].GetSegment().GetTag() != 101 {
			t.Errorf("update: %v", n)
		}
	}
	_, err := c.adminClient().Quotas().SetLimits(ctx, &pb.SetLimitsRequest{Project: "a", Limits: []*pb.Limit{{Resource: "share-networks", Limit: 1}}})
	c.expectError(err, nil, "")
	_, err = networks.CreateShareNetwork(ctx, &pb.CreateShareNetworkRequest{Name: "second"})
	c.expectError(err, cairn.ErrQuota, "share-networks")
	_, err = mia.SecurityServices().DeleteSecurityService(ctx, &pb.DeleteSecurityServiceRequest{Service: "new"})
	c.expectError(err, cairn.ErrInUse, "share-network/office")

	share := c.createShareIn(mia, "office", "docs")
	_, err = networks.DeleteShareNetwork(ctx, &pb.DeleteShareNetworkRequest{Network: "office"})
	c.expectError(err, cairn.ErrInUse, "share/docs")
	_, err = mia.Shares().DeleteShare(ctx, &pb.DeleteShareRequest{Share: "docs", Now: true})
	c.expectError(err, nil, "")
	c.reconcileReplicas()
	_, err = networks.DeleteShareNetwork(ctx, &pb.DeleteShareNetworkRequest{Network: "office"})
	c.expectError(err, nil, "")
	if got, err := networks.GetShareNetwork(ctx, &pb.GetShareNetworkRequest{Network: id}); got.GetNetwork().GetStatus() != "deleting" {
		t.Errorf("while its server runs: %v, %v", got, err)
	}
	_, err = c.adminClient().Networks().DeleteSegmentRange(ctx, &pb.DeleteSegmentRangeRequest{Name: "tenants"})
	c.expectError(err, cairn.ErrInUse, "")
	c.reportServer(share.GetServerId(), fsm.ReportShareServer{Stopped: true})
	_, err = c.adminClient().Networks().DeleteSegmentRange(ctx, &pb.DeleteSegmentRangeRequest{Name: "tenants"})
	c.expectError(err, nil, "")
}

func TestNewSharesGetTheirNetwork(t *testing.T) {
	c, ctx := newNetworkCluster(t), t.Context()
	admin := c.adminClient()
	c.createNetwork(admin, "office")
	c.createNetwork(admin, "lab")
	docs := c.createShareIn(admin, "office", "docs")
	c.createShare(admin, "plain", gib)
	if docs.GetNetwork() != "office" || docs.GetServer() == "" || docs.GetProtocol() != "nfs" {
		t.Errorf("create: %v", docs)
	}
	snapshot := c.createSnapshot(admin, "docs", "first").GetId()
	dry, err := admin.Shares().CreateShare(ctx, &pb.CreateShareRequest{Mutation: &pb.Mutation{DryRun: true}, Name: "clone", SourceSnapshot: snapshot})
	if dry.GetShare().GetNetwork() != "office" {
		t.Errorf("dry run of a clone: %v, %v", dry, err)
	}
	_, err = admin.Shares().CreateShares(ctx, &pb.CreateSharesRequest{Shares: []*pb.CreateShareRequest{
		{Name: "clone", SourceSnapshot: snapshot}, {Name: "elsewhere", SourceSnapshot: snapshot, Network: "lab"}, {Name: "empty", Size: gib, Network: "office"},
	}})
	c.expectError(err, nil, "")
	c.reconcileReplicas()
	_, err = admin.Backups().RestoreBackup(ctx, &pb.RestoreBackupRequest{
		Name: "restored", Repository: "offsite", Id: "b1", NoWait: true, Attributes: &pb.CreateShareRequest{Network: "office"},
		Backup: &pb.Backup{Id: "b1", Share: "docs", Protocol: "smb", Size: gib},
	})
	c.expectError(err, nil, "")
	listed, err := admin.Shares().ListShares(ctx, &pb.ListSharesRequest{Network: "office"})
	c.expectError(err, nil, "")
	var names []string
	for _, s := range listed.GetShares() {
		names = append(names, s.GetName())
	}
	if want := []string{"clone", "docs", "empty", "restored"}; !slices.Equal(names, want) {
		t.Errorf("shares in the network: %v, want %v", names, want)
	}
	_, err = admin.Shares().CreateShare(ctx, &pb.CreateShareRequest{Name: "web", Size: gib, Network: "office", Protocol: "webdav"})
	c.expectError(err, cairn.ErrNotSupported, "use nfs or smb")
	explained, err := admin.Cluster().ExplainPlacement(ctx, &pb.ExplainPlacementRequest{Size: gib, Network: "office"})
	c.expectError(err, nil, "")
	if v := explained.GetVerdicts(); !v[1].GetAccepted() || v[2].GetPool() != "n3/data" || v[2].GetFilter() != "network" {
		t.Errorf("placement: %v", v)
	}
}

func TestOtherProjectsNetworksAreInvisible(t *testing.T) {
	c, ctx := newNetworkCluster(t), t.Context()
	admin, mia, eve := c.adminClient(), c.newUserClient("mia", cairn.UserMember, "a"), c.newUserClient("eve", cairn.UserMember, "b")
	_, err := admin.Networks().CreateSegmentRange(ctx, &pb.CreateSegmentRangeRequest{Range: &pb.SegmentRange{Name: "hidden", PhysicalNetwork: "lan", Kind: "flat", Project: "a"}})
	c.expectError(err, nil, "")
	service, network := c.createService(mia, "hidden").GetId(), c.createNetwork(mia, "hidden", "hidden").GetId()
	share := c.createShareIn(mia, network, "docs")
	c.reportServer(share.GetServerId(), fsm.ReportShareServer{Fault: cairn.Fault{Code: cairn.FaultExport, Message: "hidden"}})
	c.createNetwork(eve, "own")

	// The error for another project's resource must equal the error for one that does not exist.
	for name, test := range map[string]struct {
		id   string
		call func(id string) (any, error)
	}{
		"get network": {network, func(id string) (any, error) {
			return eve.Networks().GetShareNetwork(ctx, &pb.GetShareNetworkRequest{Network: id})
		}},
		"update network": {network, func(id string) (any, error) {
			return eve.Networks().UpdateShareNetwork(ctx, &pb.UpdateShareNetworkRequest{Network: id, Name: new("mine")})
		}},
		"delete network": {network, func(id string) (any, error) {
			return eve.Networks().DeleteShareNetwork(ctx, &pb.DeleteShareNetworkRequest{Network: id})
		}},
		"create share": {network, func(id string) (any, error) {
			return eve.Shares().CreateShare(ctx, &pb.CreateShareRequest{Name: "docs", Size: gib, Network: id})
		}},
		"list shares": {network, func(id string) (any, error) { return eve.Shares().ListShares(ctx, &pb.ListSharesRequest{Network: id}) }},
		"list servers": {network, func(id string) (any, error) {
			return eve.ShareServers().ListShareServers(ctx, &pb.ListShareServersRequest{Network: id})
		}},
		"why network": {network, func(id string) (any, error) {
			return eve.Cluster().Why(ctx, &pb.WhyRequest{Resource: "share-network/" + id})
		}},
		"annotate": {network, func(id string) (any, error) {
			return eve.Annotations().Annotate(ctx, &pb.AnnotateRequest{Id: id, Set: map[string]string{"k": "v"}})
		}},
		"get service": {service, func(id string) (any, error) {
			return eve.SecurityServices().GetSecurityService(ctx, &pb.GetSecurityServiceRequest{Service: id})
		}},
		"update service": {service, func(id string) (any, error) {
			return eve.SecurityServices().UpdateSecurityService(ctx, &pb.UpdateSecurityServiceRequest{Service: id, Password: new("x")})
		}},
		"delete service": {service, func(id string) (any, error) {
			return eve.SecurityServices().DeleteSecurityService(ctx, &pb.DeleteSecurityServiceRequest{Service: id})
		}},
		"attach": {service, func(id string) (any, error) {
			return eve.Networks().UpdateShareNetwork(ctx, &pb.UpdateShareNetworkRequest{Network: "own", Attach: []string{id}})
		}},
		"get server": {share.GetServer(), func(id string) (any, error) {
			return eve.ShareServers().GetShareServer(ctx, &pb.GetShareServerRequest{Server: id})
		}},
		"why server": {share.GetServerId(), func(id string) (any, error) {
			return eve.Cluster().Why(ctx, &pb.WhyRequest{Resource: "share-server/" + id})
		}},
	} {
		_, foreign := test.call(test.id)
		_, absent := test.call(testID(9))
		if !errors.Is(foreign, cairn.ErrNotFound) || foreign.Error() != strings.ReplaceAll(absent.Error(), testID(9), test.id) {
			t.Errorf("%s: %v, but if it is absent: %v", name, foreign, absent)
		}
	}
	for _, segment := range []*pb.Segment{{PhysicalNetwork: "overlay", Kind: "vxlan", Tag: 100}, {PhysicalNetwork: "lan", Kind: "flat"}} {
		_, err := eve.Networks().CreateShareNetwork(ctx, &pb.CreateShareNetworkRequest{Name: "taken", Subnets: []*pb.Subnet{{Segment: segment}}})
		c.expectError(err, cairn.ErrDenied, "is in no segment range of project b")
	}

	_, err = admin.Shares().UpdateShare(ctx, &pb.UpdateShareRequest{Share: share.GetId(), Public: new(true)})
	c.expectError(err, nil, "")
	var seen string
	record := func(response any, err error) {
		t.Helper()
		c.expectError(err, nil, "")
		seen += fmt.Sprintln(response)
	}
	record(eve.Networks().ListSegmentRanges(ctx, &pb.ListSegmentRangesRequest{}))
	record(eve.Networks().ListShareNetworks(ctx, &pb.ListShareNetworksRequest{}))
	record(eve.SecurityServices().ListSecurityServices(ctx, &pb.ListSecurityServicesRequest{}))
	record(eve.ShareServers().ListShareServers(ctx, &pb.ListShareServersRequest{Node: "n1"}))
	record(eve.Events().ListEvents(ctx, &pb.ListEventsRequest{}))
	record(eve.Cluster().GetHealth(ctx, &pb.GetHealthRequest{}))
	record(eve.Shares().GetShare(ctx, &pb.GetShareRequest{Share: share.GetId(), Public: true}))
	record(eve.Shares().ListShares(ctx, &pb.ListSharesRequest{Public: true}))
	for _, secret := range []string{"hidden", "used:", network, service, share.GetServer(), share.GetServerId()} {
		if strings.Contains(seen, secret) || !strings.Contains(seen, "tenants") {
			t.Errorf("a member of another project sees %q, or not the shared range:\n%s", secret, seen)
		}
	}
}

func TestServicePasswordIsWriteOnly(t *testing.T) {
	c, ctx := newNetworkCluster(t), t.Context()
	node := c.nodeByName("n1").server
	services := client.New(node.Conn(newTestPrincipal("admin", "", ""))).SecurityServices()
	expectStored := func(want string) {
		t.Helper()
		row := c.machine.View().SecurityServiceByName(cairn.DefaultProject, "corp")
		if got, err := seal.Key(node.cfg.AttachmentKey).Open(seal.ServicePassword, string(row.ID), row.SealedPassword); err != nil || string(got) != want {
			t.Fatalf("stored password: %q, %v; want %q", got, err, want)
		}
	}
	request := newServiceRequest("corp")
	request.Mutation = newMutation("create")
	seen := fmt.Sprintln(services.CreateSecurityService(ctx, request))
	// The stored hash of the request must not depend on the password, so this counts as a retry.
	request.Password += "2"
	_, err := services.CreateSecurityService(ctx, request)
	c.expectError(err, nil, "")
	seen += fmt.Sprintln(services.UpdateSecurityService(ctx, &pb.UpdateSecurityServiceRequest{
		Service: "corp", Directory: &pb.Directory{Dns: []string{"10.0.0.3"}}, DirectoryFields: []string{"dns"},
	}))
	expectStored(testPassword)
	for _, password := range []string{testPassword + "3", testPassword + "\n", strings.Repeat(testPassword, 200)} {
		seen += fmt.Sprintln(services.UpdateSecurityService(ctx, &pb.UpdateSecurityServiceRequest{Service: "corp", Password: &password}))
	}
	expectStored(testPassword + "3")
	seen += fmt.Sprintln(services.ListSecurityServices(ctx, &pb.ListSecurityServicesRequest{}))
	seen += fmt.Sprintln(c.adminClient().Events().ListEvents(ctx, &pb.ListEventsRequest{Project: allProjects}))
	seen += fmt.Sprintln(c.takeAuditEntries(), c.awaitLog("UpdateSecurityService"))
	if strings.Contains(seen, testPassword) || !strings.Contains(seen, "10.0.0.3") || !strings.Contains(seen, "service:corp") {
		t.Errorf("the password is visible, or the update or its audit entry is missing:\n%s", seen)
	}
}

func TestIncompleteServiceIsAcceptedOnlyOnRequest(t *testing.T) {
	c := newTestCluster(t, 1)
	native := c.adminClient().SecurityServices()
	type request = pb.CreateSecurityServiceRequest
	for want, change := range map[string]func(*request){
		"needs a domain, a user and a password": func(r *request) { r.Password = "" },
		"want an IP address":                    func(r *request) { r.Directory.Dns = []string{"dc.example"} },
		"needs servers":                         func(r *request) { r.Directory.Dns = nil },
		"needs a search base":                   func(r *request) { r.Kind, r.Directory.Domain, r.Directory.Servers = "ldap", "", []string{"10.0.0.2"} },
		"or neither":                            func(r *request) { r.Kind, r.Directory.User = "ldap", "" },
	} {
		in := newServiceRequest(strings.NewReplacer(" ", "-", ",", "").Replace(want))
		change(in)
		_, err := native.CreateSecurityService(t.Context(), in)
		c.expectError(err, cairn.ErrInvalid, want)
		in.AllowIncomplete = true
		_, err = native.CreateSecurityService(t.Context(), in)
		c.expectError(err, nil, "")
		_, err = native.UpdateSecurityService(t.Context(), &pb.UpdateSecurityServiceRequest{Service: in.GetName(), Description: new("text")})
		c.expectError(err, nil, "")
	}
}

func TestOlderNodesGetNoNetworksOrDomainRules(t *testing.T) {
	c, ctx := newNetworkCluster(t), t.Context()
	admin := c.adminClient("n2")
	_, err := admin.Shares().CreateShare(ctx, &pb.CreateShareRequest{Name: "docs", Size: gib, Protocol: "smb"})
	c.expectError(err, nil, "")
	c.reconcileReplicas()
	allow := &pb.AllowAccessRequest{Mutation: &pb.Mutation{DryRun: true}, Target: &pb.AccessTarget{Share: "docs"}, Kind: "domain", Who: `CORP\Domain Users`, Level: "rw"}
	_, err = admin.Access().AllowAccess(ctx, allow)
	c.expectError(err, nil, "")

	old := *c.machine.View().NodeByName("n1")
	old.CommandVersion = fsm.ShareNetworksVersion - 1
	c.mustApply(&fsm.RegisterNode{Node: old})
	_, err = admin.Access().AllowAccess(ctx, allow)
	c.expectError(err, cairn.ErrUpgrade, "n1")
	_, err = admin.Access().SetAccess(ctx, &pb.SetAccessRequest{Target: allow.GetTarget(), Rules: []*pb.AccessRule{{Kind: "domain", Who: "ann", Level: "rw"}}})
	c.expectError(err, cairn.ErrUpgrade, "n1")
	_, err = admin.Shares().CreateShares(ctx, &pb.CreateSharesRequest{Shares: []*pb.CreateShareRequest{{Name: "private", Size: gib, Network: "office"}}})
	c.expectError(err, cairn.ErrUpgrade, "too old for share networks")
}
