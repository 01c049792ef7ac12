package server

import (
	"net/url"
	"slices"
	"strconv"
	"strings"

	"google.golang.org/protobuf/proto"

	"github.com/cairn-storage/cairn"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// connection holds the endpoints and credentials with which one host connects to a volume.
type connection struct {
	rule    *cairn.AccessRule
	secret  string
	targets []*url.URL // target URLs without the secret, the preferred one first
}

// newConnection returns the connection details of an attachment, or nil while the volume is not
// exported. A read-only attachment uses the exporter's separate read-only targets, if it reports
// any.
func newConnection(rule *cairn.AccessRule, secret string, active *cairn.Replica) *connection {
	var locations []cairn.ExportLocation
	if rule.Level == cairn.AccessRO {
		locations = slices.DeleteFunc(slices.Clone(active.Have.Locations), func(l cairn.ExportLocation) bool { return !l.ReadOnly })
	}
	if len(locations) == 0 {
		locations = activeExportLocations(active)
	}
	c := &connection{rule: rule, secret: secret}
	for _, location := range locations {
		at, err := url.Parse(location.URL)
		if err != nil {
			continue
		}
		if rule.Snapshot != "" { // The volume's addresses serve its snapshots, and follow a failover.
			at.Path = "/" + string(rule.Snapshot)
		}
		c.targets = append(c.targets, at)
	}
	if len(c.targets) == 0 {
		return nil
	}
	return c
}

// qosSpecs returns the rate limits that hosts must enforce themselves, in the form that OpenStack
// Nova expects: byte values have no unit.
func qosSpecs(t *cairn.ShareType) map[string]string {
	specs, rate := make(map[string]string), cairn.RateOf(t.Specs, cairn.ConsumerFrontEnd)
	for key, limit := range map[string]int64{cairn.SpecOperations: rate.Operations, cairn.SpecBytes: rate.Bytes} {
		if limit > 0 {
			specs[key] = strconv.FormatInt(limit, 10)
		}
	}
	return specs
}

// isISCSI reports whether the volume is exported over iSCSI rather than NBD.
func (c *connection) isISCSI() bool { return c.targets[0].Scheme == string(cairn.ProtocolISCSI) }

func (c *connection) chapCredentials() cairn.CHAP { return cairn.AttachmentCHAP(c.rule.ID, c.secret) }

// targetURLs returns the target URLs including the secret, in the form that libnbd or libiscsi
// accepts.
func (c *connection) targetURLs() (urls []string) {
	for _, at := range c.targets {
		if c.isISCSI() {
			chap := c.chapCredentials()
			urls = append(urls, at.Scheme+"://"+chap.User+"%"+chap.Password+"@"+at.Host+at.Path)
		} else {
			urls = append(urls, at.String()+"/"+c.secret)
		}
	}
	return urls
}

func (c *connection) toPB() *pb.Connection {
	data := &pb.ConnectionData{VolumeId: string(c.rule.Share), AccessMode: string(c.rule.Level), Discard: true, TargetPortal: c.targets[0].Host}
	for _, at := range c.targets {
		data.TargetPortals = append(data.TargetPortals, at.Host)
	}
	if !c.isISCSI() {
		data.ExportName = proto.String(strings.TrimPrefix(c.targets[0].Path, "/") + "/" + c.secret)
		data.Tls = proto.Bool(c.targets[0].Scheme == "nbds")
		return &pb.Connection{DriverVolumeType: string(cairn.ProtocolNBD), Data: data}
	}
	for _, at := range c.targets {
		target, text, _ := strings.Cut(strings.TrimPrefix(at.Path, "/"), "/")
		// Parsing cannot fail, because the node that exports the volume generated this URL.
		lun, _ := strconv.ParseInt(text, 10, 32)
		data.TargetIqns, data.TargetLuns = append(data.TargetIqns, target), append(data.TargetLuns, int32(lun))
	}
	chap := c.chapCredentials()
	data.TargetDiscovered, data.TargetIqn, data.TargetLun = proto.Bool(false), &data.TargetIqns[0], &data.TargetLuns[0]
	data.AuthMethod, data.AuthUsername, data.AuthPassword = proto.String("CHAP"), &chap.User, &chap.Password
	data.TargetAuthUsername, data.TargetAuthPassword = &chap.TargetUser, &chap.TargetPassword
	return &pb.Connection{DriverVolumeType: string(cairn.ProtocolISCSI), Data: data}
}
