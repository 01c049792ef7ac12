package server

import (
	"fmt"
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

// connectionFormat renders the connections of one block protocol.
type connectionFormat struct {
	// url returns a target's URL with the secret, in the form that the protocol's library accepts.
	url func(c *connection, target *url.URL) string
	// addData sets the fields that only this protocol has.
	addData func(c *connection, data *pb.ConnectionData)
}

func connectionFormats() map[cairn.Protocol]connectionFormat {
	return map[cairn.Protocol]connectionFormat{
		cairn.ProtocolNBD:   {(*connection).nbdURL, (*connection).addNBDData},
		cairn.ProtocolNVMe:  {(*connection).nvmeURL, (*connection).addNVMeData},
		cairn.ProtocolISCSI: {(*connection).iscsiURL, (*connection).addISCSIData},
		cairn.ProtocolFC:    {(*connection).fcURL, (*connection).addFCData},
		cairn.ProtocolISER:  {(*connection).iscsiURL, (*connection).addISCSIData},
	}
}

// render returns the URLs and the parameters with which a host connects over the protocol.
func (c *connection) render(protocol cairn.Protocol) (urls []string, _ *pb.Connection, _ error) {
	format, ok := connectionFormats()[protocol]
	if !ok {
		return nil, nil, fmt.Errorf("attachment %s: protocol %.40q: is unknown to this node; upgrade it: %w", c.rule.ID, protocol, cairn.ErrNotSupported)
	}
	data := &pb.ConnectionData{VolumeId: string(c.rule.Share), AccessMode: string(c.rule.Level), Discard: true, TargetPortal: c.targets[0].Host}
	for _, at := range c.targets {
		urls, data.TargetPortals = append(urls, format.url(c, at)), append(data.TargetPortals, at.Host)
	}
	format.addData(c, data)
	kind := string(protocol)
	if protocol == cairn.ProtocolFC {
		kind = "fibre_channel"
	}
	return urls, &pb.Connection{DriverVolumeType: kind, Data: data}, nil
}

func (c *connection) nbdURL(at *url.URL) string { return at.String() + "/" + c.secret }

func (c *connection) addNBDData(data *pb.ConnectionData) {
	data.ExportName = proto.String(strings.TrimPrefix(c.targets[0].Path, "/") + "/" + c.secret)
	data.Tls = proto.Bool(c.targets[0].Scheme == "nbds")
}

func (c *connection) iscsiURL(at *url.URL) string {
	chap := cairn.AttachmentCHAP(c.rule.ID, c.secret)
	return at.Scheme + "://" + chap.User + "%" + chap.Password + "@" + at.Host + at.Path
}

func (c *connection) addISCSIData(data *pb.ConnectionData) {
	for _, at := range c.targets {
		target, text, _ := strings.Cut(strings.TrimPrefix(at.Path, "/"), "/")
		// Parsing cannot fail, because the node that exports the volume generated this URL.
		lun, _ := strconv.ParseInt(text, 10, 32)
		data.TargetIqns, data.TargetLuns = append(data.TargetIqns, target), append(data.TargetLuns, int32(lun))
	}
	chap := cairn.AttachmentCHAP(c.rule.ID, c.secret)
	data.TargetDiscovered, data.TargetIqn, data.TargetLun = proto.Bool(false), &data.TargetIqns[0], &data.TargetLuns[0]
	data.AuthMethod, data.AuthUsername, data.AuthPassword = proto.String("CHAP"), &chap.User, &chap.Password
	data.TargetAuthUsername, data.TargetAuthPassword = &chap.TargetUser, &chap.TargetPassword
}

func (c *connection) fcURL(at *url.URL) string { return fmt.Sprintf("%s/%d", at, c.rule.LUN) }

func (c *connection) addFCData(data *pb.ConnectionData) {
	data.TargetWwn, data.TargetPortal, data.TargetPortals = data.GetTargetPortals(), "", nil
	data.InitiatorWwn, data.TargetLun, data.TargetDiscovered = strings.Split(c.rule.Initiator, ","), new(int32(c.rule.LUN)), new(true)
}
