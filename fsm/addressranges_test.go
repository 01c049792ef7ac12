package fsm

import (
	"errors"
	"maps"
	"strings"
	"testing"

	"github.com/cairn-storage/cairn"
)

func newRangeCommand(name, first, last string) *AddAddressRange {
	return &AddAddressRange{cairn.AddressRange{Name: name, CIDR: "10.1.0.0/24", First: "10.1.0." + first, Last: "10.1.0." + last}}
}

func TestAddressRangesAreValidated(t *testing.T) {
	for name, c := range map[string]struct {
		change func(*cairn.AddressRange)
		want   error
	}{
		"adjacent":          {func(*cairn.AddressRange) {}, nil},
		"IPv6":              {func(r *cairn.AddressRange) { r.CIDR, r.First, r.Last = "fd00::/64", "fd00::1:0", "fd00::1:ffff" }, nil},
		"repeated":          {func(r *cairn.AddressRange) { r.Name, r.First, r.Last = "lan", "10.1.0.10", "10.1.0.19" }, nil},
		"same name":         {func(r *cairn.AddressRange) { r.Name = "lan" }, cairn.ErrExists},
		"starts in another": {func(r *cairn.AddressRange) { r.First = "10.1.0.19" }, cairn.ErrExists},
		"contains another":  {func(r *cairn.AddressRange) { r.First = "10.1.0.1" }, cairn.ErrExists},
		"descending":        {func(r *cairn.AddressRange) { r.First = "10.1.0.30" }, cairn.ErrInvalid},
		"broadcast":         {func(r *cairn.AddressRange) { r.Last = "10.1.0.255" }, cairn.ErrInvalid},
		"outside":           {func(r *cairn.AddressRange) { r.Last = "10.2.0.1" }, cairn.ErrInvalid},
		"empty":             {func(r *cairn.AddressRange) { r.CIDR, r.First, r.Last = "", "", "" }, cairn.ErrInvalid},
		"loopback":          {func(r *cairn.AddressRange) { r.CIDR, r.First, r.Last = "127.0.0.0/8", "127.0.0.2", "127.0.0.9" }, cairn.ErrInvalid},
		"huge":              {func(r *cairn.AddressRange) { r.CIDR, r.First, r.Last = "fd00::/64", "fd00::1", "fd00::1:0:0:0" }, cairn.ErrInvalid},
		"WebDAV":            {func(r *cairn.AddressRange) { r.Protocols = []cairn.Protocol{cairn.ProtocolWebDAV} }, cairn.ErrInvalid},
	} {
		m, add := newThreeNodeMachine(t), newRangeCommand("more", "20", "29")
		mustApply(t, m, newRangeCommand("lan", "10", "19"))
		c.change(&add.Range)
		if err := tryApply(t, m, Meta{At: 1}, add).Err; !errors.Is(err, c.want) {
			t.Errorf("%s: got %v, want %v", name, err, c.want)
		}
	}
}

func TestServiceAddressesAreAssigned(t *testing.T) {
	share := func(id, address string) *CreateFencedShare {
		c := newCreateShareCommand(id, 1<<30)
		c.Share.Protocol, c.Share.Type = cairn.ProtocolSMB, cairn.ReplicatedType
		c.Replicas = []Placement{{cairn.ReplicaID(id + "1"), "n1/fast"}, {cairn.ReplicaID(id + "2"), "n2/fast"}}
		return &CreateFencedShare{*c, address}
	}
	attach := func(host string, isRelay bool) Command {
		return &AllowAccess{Rule: cairn.AccessRule{
			ID: cairn.RuleID(host), Share: "v", Kind: cairn.AccessHost, Who: host, Consumer: "vm", Level: cairn.AccessRW, ReplaysWrites: isRelay,
			Secret: cairn.HashSecret(make([]byte, 16), "secret"),
		}}
	}
	limit := func(n int64) Command {
		return &SetLimits{Project: "web", Limits: []cairn.ScopedLimit{{Scope: cairn.QuotaScope{Project: "web"}, Resource: cairn.QuotaServiceAddresses, Max: n}}}
	}
	a, b, c, v := share("a", ""), share("b", ""), share("c", ""), share("v", "")
	v.Create.Share.Format, v.Create.Share.Protocol, v.Create.Share.Type = cairn.FormatBlock, cairn.ProtocolNBD, cairn.MirroredType
	manual, tenant := share("m", ""), share("t", "")
	manual.Create.Share.Type = "manual"
	tenant.Create.Share.Project, tenant.Create.Share.Network = "red", "red"
	lan, one, own, foreign, san := newRangeCommand("lan", "10", "12"), newRangeCommand("lan", "10", "10"),
		newRangeCommand("own", "20", "20"), newRangeCommand("foreign", "30", "30"), newRangeCommand("san", "40", "40")
	own.Range.Project, foreign.Range.Project, san.Range.Protocols = "web", "blue", []cairn.Protocol{cairn.ProtocolNBD}
	node := &RegisterNode{Node: cairn.Node{ID: "n3", Name: "n3", Address: "10.1.0.10:7450", CommandVersion: CurrentVersion}}
	allow := &AllowAccess{Rule: cairn.AccessRule{ID: "ann", Share: "a", Kind: cairn.AccessUser, Who: "ann", Level: cairn.AccessRW, Secret: cairn.HashSecret(make([]byte, 16), "secret")}}
	deleteA, retypeA := &DeleteShare{ID: "a", Recycle: true}, &RetypeShare{Share: "a", Type: "manual"}
	singleAddress := func(node cairn.NodeID) Command {
		return &RegisterPools{Node: node, Pools: []cairn.Pool{newPoolWithVolumes(node, "fast"), newPoolWithVolumes(node, "slow")}}
	}
	type addresses = map[cairn.ShareID]string
	for name, c := range map[string]struct {
		commands []Command // Only the last one may fail.
		err      string
		want     addresses
		warned   cairn.ShareID
	}{
		"no range":                 {commands: []Command{a, allow, v, attach("qemu", false)}},
		"new shares":               {commands: []Command{lan, a, a, b}, want: addresses{"a": "10", "b": "11"}},
		"shares that need none":    {commands: []Command{lan, manual, tenant, v, attach("relay", true)}},
		"taken by a node or share": {commands: []Command{node, lan, share("a", "10.1.0.11/16"), b}, want: addresses{"a": "11", "b": "12"}},
		"assigned, then by hand":   {commands: []Command{lan, a, share("b", "10.1.0.10/24")}, err: "belongs to share/a", want: addresses{"a": "10"}},
		"the project's own first":  {commands: []Command{foreign, lan, own, a, b}, want: addresses{"a": "20", "b": "10"}},
		"another protocol":         {commands: []Command{san, a, v, attach("qemu", false)}, want: addresses{"v": "40"}},
		"exhausted":                {commands: []Command{one, a, b}, err: "address-range/lan has no free address", want: addresses{"a": "10"}},
		"released":                 {commands: []Command{one, a, deleteA, b}, want: addresses{"b": "10"}},
		"reused last":              {commands: []Command{lan, a, deleteA, b, c, v, attach("qemu", false)}, want: addresses{"b": "11", "c": "12", "v": "10"}},
		"undeleted":                {commands: []Command{lan, a, deleteA, &RestoreShare{ID: "a"}}, want: addresses{"a": "11"}},
		"undeleted, exhausted":     {commands: []Command{one, a, allow, deleteA, b, &RestoreShare{ID: "a"}}, want: addresses{"b": "10"}, warned: "a"},
		"quota":                    {commands: []Command{lan, limit(1), v, attach("qemu", false), a}, err: "service-addresses: 1 used and 1 asked", want: addresses{"v": "10"}},
		"quota is refunded":        {commands: []Command{lan, limit(1), a, deleteA, b}, want: addresses{"b": "11"}},
		"quota ignores by hand":    {commands: []Command{lan, limit(1), a, &SetServiceAddress{"a", "10.1.0.99/24"}, b}, want: addresses{"a": "99", "b": "11"}},
		"attachment over quota":    {commands: []Command{lan, limit(0), v, attach("qemu", false)}, warned: "v"},
		"attachment, exhausted":    {commands: []Command{one, a, v, attach("qemu", false)}, want: addresses{"a": "10"}, warned: "v"},
		"primary cannot serve it":  {commands: []Command{lan, v, singleAddress("n1"), attach("qemu", false)}, warned: "v"},
		"mirror cannot serve it":   {commands: []Command{lan, v, singleAddress("n2"), &AssignServiceAddress{"v"}}, err: "node n2 could not serve it"},
		"relay becomes QEMU":       {commands: []Command{lan, v, attach("host", true), attach("host", false)}, want: addresses{"v": "10"}},
		"existing share":           {commands: []Command{a, lan, allow}, warned: "a"},
		"existing attachment":      {commands: []Command{v, attach("old", false), lan, attach("old", false), attach("new", false)}, warned: "v"},
		"on request":               {commands: []Command{a, lan, allow, &AssignServiceAddress{"a"}, &AssignServiceAddress{"a"}}, want: addresses{"a": "10"}},
		"on request, over quota":   {commands: []Command{a, lan, limit(0), &AssignServiceAddress{"a"}}, err: "quota exceeded"},
		"on request, no range":     {commands: []Command{a, foreign, &AssignServiceAddress{"a"}}, err: "project web has no address range for smb"},
		"on request, wrong type":   {commands: []Command{lan, manual, &AssignServiceAddress{"m"}}, err: "cannot have a service address"},
		"retyped":                  {commands: []Command{lan, a, retypeA}},
		"retyped with clients":     {commands: []Command{lan, a, allow, retypeA}, err: "revoke their access first", want: addresses{"a": "10"}},
		"range in use":             {commands: []Command{lan, a, &RemoveAddressRange{Name: "lan"}}, err: "has 1 assigned address", want: addresses{"a": "10"}},
		"range removed":            {commands: []Command{lan, a, &RemoveAddressRange{"lan", true}, b}, want: addresses{"a": "10"}},
		"range added again":        {commands: []Command{lan, a, &RemoveAddressRange{"lan", true}, lan, b}, want: addresses{"a": "10", "b": "11"}},
	} {
		t.Run(name, func(t *testing.T) {
			m := newTenantMachine(t)
			last := len(c.commands) - 1
			for _, command := range c.commands[:last] {
				mustApply(t, m, command)
				reportReplicas(t, m, 3)
			}
			if err := tryApply(t, m, Meta{At: 1}, c.commands[last]).Err; (err == nil) != (c.err == "") || err != nil && !strings.Contains(err.Error(), c.err) {
				t.Errorf("got %v, want an error with %q", err, c.err)
			}
			view, got, assigned := m.View(), addresses{}, int64(0)
			for row := range scanRows(view.addresses, "") {
				got[row.Share] = strings.TrimPrefix(view.ServiceAddress(row.Share).Addr().String(), "10.1.0.")
				if row.IsAssigned {
					assigned++
				}
			}
			if !maps.Equal(got, c.want) {
				t.Errorf("got the addresses %v, want %v", got, c.want)
			}
			var warned cairn.ShareID
			for condition := range view.Conditions() {
				if condition.Reason == cairn.ReasonNoAddress {
					warned += cairn.ShareID(condition.Resource.ID)
				}
			}
			if warned != c.warned {
				t.Errorf("health warns about %q, want %q", warned, c.warned)
			}
			rule, _ := ruleOf(cairn.QuotaServiceAddresses)
			recounted := view.clone(forReading)
			recounted.ledger = view.deriveLedger()
			for _, v := range []*View{view, recounted} {
				if used := v.usageOf(cairn.QuotaScope{Project: "web"}, rule); used != assigned {
					t.Errorf("the quota counts %d addresses, want %d", used, assigned)
				}
			}
		})
	}
}
