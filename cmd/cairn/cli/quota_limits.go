package cli

import (
	"cmp"
	"maps"
	"slices"
	"strings"

	"github.com/spf13/pflag"

	"github.com/cairn-storage/cairn"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

var limitView = view[*pb.Limit]{
	ref: (*pb.Limit).GetResource,
	columns: []Column[*pb.Limit]{
		{Header: "RESOURCE", Cell: func(_ formatter, l *pb.Limit) string { return l.GetResource() }},
		{Header: "USER", Cell: func(_ formatter, l *pb.Limit) string { return l.GetUser() }},
		{Header: "TYPE", Cell: func(_ formatter, l *pb.Limit) string { return l.GetType() }},
		{Header: "USAGE", Cell: formatter.formatLimit},
	},
}

// formatLimit formats usage against a limit, as in "3/10 (default)".
func (f formatter) formatLimit(l *pb.Limit) string {
	render := formatInt[int64]
	if cairn.QuotaResource(l.GetResource()).IsSize() {
		render = f.formatSize
	}
	text := f.formatQuota(l.GetUsed(), l.GetLimit(), render)
	if !l.GetOwn() && l.GetLimit() != cairn.Unlimited {
		text += " (default)"
	}
	return text
}

// formatScopedLimits formats a project's scoped limits, one on each line.
func (f formatter) formatScopedLimits(q *pb.Quota) string {
	var lines []string
	for _, l := range q.GetScopedLimits() {
		line := l.GetResource()
		if l.GetUser() != "" {
			line += " of user " + l.GetUser()
		} else if l.GetType() != "" {
			line += " of type " + l.GetType()
		}
		lines = append(lines, line+": "+f.formatLimit(l))
	}
	return strings.Join(lines, "\n")
}

// withScopedLimits makes the columns that are named after a resource show the project's scoped
// limit for it. Without that, a project with a default limit would seem to be unlimited.
func withScopedLimits(columns []Column[*pb.Quota]) []Column[*pb.Quota] {
	for i, column := range columns {
		columns[i].Cell = func(f formatter, q *pb.Quota) string {
			for _, l := range q.GetScopedLimits() {
				if strings.EqualFold(l.GetResource(), column.Header) && l.GetUser() == "" && l.GetTypeId() == "" {
					return strings.TrimSuffix(f.formatLimit(l), " (default)")
				}
			}
			return column.Cell(f, q)
		}
	}
	return columns
}

// limitOptions holds the flags of "quota set" that need the call SetLimits.
type limitOptions struct {
	user, typeName          string
	defaults                bool
	limits                  map[cairn.QuotaResource]**int64
	documents, documentSize map[string]string
}

func (o *limitOptions) addFlags(flags *pflag.FlagSet) {
	flags.StringVar(&o.user, "user", "", "limit only what this user creates in the project")
	flags.StringVar(&o.typeName, "type", "", "limit only the shares or volumes of this type")
	flags.BoolVar(&o.defaults, "defaults", false, "set the limits of the projects that have none of their own")
	o.limits = map[cairn.QuotaResource]**int64{}
	for resource, usage := range map[cairn.QuotaResource]string{
		cairn.QuotaLogicalSize:      "total size of shares, each counted once",
		cairn.QuotaMaxShareSize:     "size of one share",
		cairn.QuotaReplicas:         "number of replicas of replicated shares",
		cairn.QuotaReplicaSize:      "total size of the replicas of replicated shares",
		cairn.QuotaGroups:           "number of groups",
		cairn.QuotaGroupSnapshots:   "number of group snapshots",
		cairn.QuotaShareNetworks:    "number of share networks",
		cairn.QuotaServiceAddresses: "number of service addresses that the cluster assigns",
		cairn.QuotaUnencrypted:      "number of shares and volumes that are not encrypted (0 requires encryption)",
		cairn.QuotaVolumeTotalSize:  "total size of volumes and their snapshots, each counted once",
		cairn.QuotaMaxVolumeSize:    "size of one volume",
		cairn.QuotaVolumeGroups:     "number of groups with a group type for volumes",
	} {
		o.limits[resource] = new(*int64)
		flags.Var(newLimitFlag(resource, o.limits[resource]), string(resource), usage+", unlimited, or default")
	}
	flags.StringToStringVar(&o.documents, "documents", nil, "number of documents of a kind, as `KIND=LIMIT`")
	flags.StringToStringVar(&o.documentSize, "document-size", nil, "total size that the documents of a kind declare, as `KIND=LIMIT`")
}

func newLimitFlag(resource cairn.QuotaResource, field **int64) *limitFlag {
	if resource.IsSize() {
		return &limitFlag{field, withUnsetKeyword("default", parseQuotaSizeLimit)}
	}
	return &limitFlag{field, withUnsetKeyword("default", parseCount)}
}

// takeLimits returns the limits for SetLimits. It moves those out of the request that SetQuota
// cannot express, so that a command without new flags also works with older servers.
func (o *limitOptions) takeLimits(in *pb.SetQuotaRequest) (limits []*pb.Limit, _ error) {
	isScoped := o.user != "" || o.typeName != "" || o.defaults
	if isScoped && cmp.Or(in.Records, in.MetadataBytes) != nil {
		return nil, usagef("quota: --records and --metadata apply only to a whole project")
	}
	fields := maps.Clone(o.limits)
	for resource, field := range map[cairn.QuotaResource]**int64{
		cairn.QuotaShares: &in.Shares, cairn.QuotaSize: &in.Bytes, cairn.QuotaSnapshots: &in.Snapshots, cairn.QuotaSnapshotSize: &in.SnapshotBytes,
		cairn.QuotaVolumes: &in.Volumes, cairn.QuotaVolumeSize: &in.VolumeBytes,
		cairn.QuotaVolumeSnapshots: &in.VolumeSnapshots, cairn.QuotaVolumeSnapshotSize: &in.VolumeSnapshotBytes,
	} {
		if isScoped || *field != nil && **field == cairn.UnsetLimit && !strings.HasPrefix(string(resource), "volume") {
			fields[resource] = field
		}
	}
	for prefix, texts := range map[cairn.QuotaResource]map[string]string{cairn.QuotaDocuments: o.documents, cairn.QuotaDocumentSize: o.documentSize} {
		for kind, text := range texts {
			resource := prefix + cairn.QuotaResource(kind)
			fields[resource] = new(*int64)
			if err := newLimitFlag(resource, fields[resource]).Set(text); err != nil {
				return nil, usagef("quota %s: %v", resource, err)
			}
		}
	}
	for _, resource := range slices.Sorted(maps.Keys(fields)) {
		if field := fields[resource]; *field != nil {
			limits = append(limits, &pb.Limit{Resource: string(resource), User: o.user, TypeId: trimKindPrefix(cairn.KindType, o.typeName), Limit: **field})
			*field = nil
		}
	}
	return limits, nil
}
