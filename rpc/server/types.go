package server

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/cluster/placement"
	"github.com/cairn-storage/cairn/fsm"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

type typeService struct {
	pb.UnimplementedTypeServiceServer
	*Server
}

// stringSpec and boolSpec return a pointer to the ShareType field that stores an extra spec.
type (
	stringSpec func(*cairn.ShareType) *string
	boolSpec   func(*cairn.ShareType) *bool
)

var stringSpecs = map[string]stringSpec{
	"driver":           func(t *cairn.ShareType) *string { return &t.Driver },
	"replication_type": func(t *cairn.ShareType) *string { return (*string)(&t.Replication) },
	"failover":         func(t *cairn.ShareType) *string { return (*string)(&t.Failover) },
}

// specRebuildAfter names a share type option: how long a standby may be lost before it is rebuilt,
// or rebuildOff.
const (
	specRebuildAfter = "rebuild_after"
	rebuildOff       = "off"
)

// specMaxRPO names a share type option: the longest time span of writes that an automatic failover
// may lose.
const specMaxRPO = "max_rpo"

var boolSpecs = map[string]boolSpec{
	"snapshot_support":                   func(t *cairn.ShareType) *bool { return &t.Snapshots },
	"create_share_from_snapshot_support": func(t *cairn.ShareType) *bool { return &t.Clone },
	"revert_to_snapshot_support":         func(t *cairn.ShareType) *bool { return &t.Revert },
	"mount_snapshot_support":             func(t *cairn.ShareType) *bool { return &t.MountSnapshots },
}

func sortedProjectIDs(names []string) (ids []cairn.ProjectID) {
	for _, name := range slices.Compact(slices.Sorted(slices.Values(names))) {
		ids = append(ids, cairn.ProjectID(name))
	}
	return ids
}

// parseShareType validates a share type and its extra specs, and converts it to its stored form.
func parseShareType(t *pb.ShareType) (cairn.ShareType, error) {
	row := cairn.ShareType{Name: t.GetName(), Description: t.GetDescription(), Format: cairn.Format(t.GetFormat())}
	row.DisplayName, row.Private, row.Annotations = t.GetDisplayName(), t.GetPrivate(), t.GetAnnotations()
	row.Projects, row.DefaultFor = sortedProjectIDs(t.GetProjects()), sortedProjectIDs(t.GetDefaultFor())
	if err := checkMetadata(row.Annotations); err != nil {
		return row, fmt.Errorf("annotations: %w", err)
	}
	if err := checkName(cairn.KindType, row.Name); err != nil {
		return row, err
	}
	if err := checkDescription(row.Description); err != nil {
		return row, err
	}
	switch row.Format {
	case "":
		row.Format = cairn.FormatFiles
	case cairn.FormatFiles, cairn.FormatBlock:
	default:
		return row, fmt.Errorf("format %s: want files or block: %w", quoteTruncated(string(row.Format)), cairn.ErrInvalid)
	}
	if err := checkMetadata(t.GetSpecs()); err != nil {
		return row, fmt.Errorf("extra specs: %w", err)
	}
	specs := cairn.WithWritableDefaults(t.GetSpecs())
	for _, key := range slices.Sorted(maps.Keys(specs)) {
		if err := parseExtraSpec(&row, key, specs[key]); err != nil {
			return row, err
		}
	}
	if row.Replication == cairn.ReplicationWritable {
		row.Replication, row.HasWritableReplicas = cairn.ReplicationSync, true
	}
	if row.Replication == cairn.ReplicationNone && row.DefaultReplicas() > 1 {
		return row, fmt.Errorf("extra spec %s: needs a replication_type: %w", cairn.SpecDefaultReplicas, cairn.ErrInvalid)
	}
	return row, nil
}

// durationSpecFields maps each duration-valued extra spec (share type option) to its field in t.
func durationSpecFields(t *cairn.ShareType) map[string]*int64 {
	return map[string]*int64{specMaxRPO: &t.MaxRPO, specRebuildAfter: &t.RebuildAfter}
}

func parseExtraSpec(row *cairn.ShareType, key, value string) error {
	if text, ok := stringSpecs[key]; ok {
		*text(row) = value
		return checkStringSpec(key, value)
	}
	if flag, ok := boolSpecs[key]; ok {
		// OpenStack Manila writes booleans as "<is> True".
		on, err := strconv.ParseBool(strings.ToLower(strings.TrimPrefix(value, "<is> ")))
		if err != nil {
			return fmt.Errorf("extra spec %s: %s: want true or false: %w", key, quoteTruncated(value), cairn.ErrInvalid)
		}
		*flag(row) = on
		return nil
	}
	if key == specRebuildAfter && value == rebuildOff {
		row.RebuildAfter = cairn.RebuildOff
		return nil
	}
	if into, ok := durationSpecFields(row)[key]; ok {
		length, err := cairn.ParseDuration(value)
		if (err != nil || length <= 0) && key == specRebuildAfter {
			return fmt.Errorf("extra spec %s: %s: want a duration such as 30s, or %s: %w", key, quoteTruncated(value), rebuildOff, cairn.ErrInvalid)
		}
		if err != nil || length <= 0 {
			return fmt.Errorf("extra spec %s: %s: want a duration such as 30s: %w", key, quoteTruncated(value), cairn.ErrInvalid)
		}
		*into = int64(length)
		return nil
	}
	if key == cairn.SpecBin {
		if _, err := cairn.RecycleRetention(map[string]string{key: value}); err != nil {
			return err
		}
	}
	if key == cairn.SpecMemberPromotion || key == cairn.SpecEncrypted {
		if err := enumValidator("true", "false")(key, value); err != nil {
			return err
		}
	}
	if key == cairn.SpecDefaultReplicas {
		if n, err := strconv.Atoi(value); err != nil || n < 1 || n > fsm.MaxReplicas {
			return fmt.Errorf("extra spec %s: %s: want a number from 1 to %d: %w", key, quoteTruncated(value), fsm.MaxReplicas, cairn.ErrInvalid)
		}
	}
	if key == placement.SpecFilter || key == placement.SpecGoodness {
		if err := placement.CheckSpec(key, value); err != nil {
			return err
		}
	}
	check, isVolumeSpec := volumeSpecs[key]
	if isVolumeSpec && row.Format != cairn.FormatBlock && !slices.Contains([]string{cairn.SpecMinCopies, cairn.SpecOperations, cairn.SpecBytes}, key) {
		return fmt.Errorf("extra spec %s: is for volumes, whose types have format block: %w", key, cairn.ErrInvalid)
	}
	if isVolumeSpec {
		// Accept "<is> True", which is how OpenStack Cinder writes booleans.
		value = strings.Replace(value, "<is> True", "true", 1)
		if err := check(key, value); err != nil {
			return err
		}
	}
	if driver, name, qualified := strings.Cut(key, ":"); isVolumeSpec || slices.Contains(commonSpecs, key) || qualified && driver != "" && name != "" {
		if row.Specs == nil {
			row.Specs = map[string]string{}
		}
		row.Specs[key] = value
		return nil
	}
	known := slices.Concat(slices.Sorted(maps.Keys(stringSpecs)), []string{specMaxRPO, specRebuildAfter}, commonSpecs, slices.Sorted(maps.Keys(boolSpecs)))
	if row.Format == cairn.FormatBlock {
		known = append(known, slices.Sorted(maps.Keys(volumeSpecs))...)
	}
	return fmt.Errorf("extra spec %s: is not known; use one of %s, or a driver-qualified one such as zfs:compression: %w",
		quoteTruncated(key), strings.Join(known, ", "), cairn.ErrInvalid)
}

// commonSpecs lists the extra specs of both formats that are stored in ShareType.Specs.
var commonSpecs = []string{cairn.SpecBin, cairn.SpecMemberPromotion, cairn.SpecDefaultReplicas, cairn.SpecEncrypted}

// allowedSpecValues lists the valid values of enumerated extra specs.
var allowedSpecValues = map[string][]string{
	"replication_type": {"", string(cairn.ReplicationReadable), string(cairn.ReplicationDR), string(cairn.ReplicationSync), string(cairn.ReplicationWritable)},
	"failover":         {"", string(cairn.FailoverManual), string(cairn.FailoverAuto)},
}

// volumeSpecs maps the extra specs of volume types to their validators.
var volumeSpecs = map[string]func(key, value string) error{
	"multiattach":        enumValidator("true", "false"),
	"reattach":           enumValidator("auto", "manual"),
	cairn.SpecRebalance:  enumValidator(cairn.RebalanceAuto, cairn.RebalanceAttached, cairn.RebalanceManual),
	cairn.SpecMinCopies:  func(string, string) error { return nil }, // The state machine checks it with the other specs.
	cairn.SpecSectorSize: enumValidator(strconv.Itoa(cairn.DefaultSectorSize), strconv.Itoa(cairn.LargeSectorSize)),
	cairn.SpecOperations: checkRateLimitSpec,
	cairn.SpecBytes:      checkRateLimitSpec,
	cairn.SpecConsumer:   enumValidator(cairn.ConsumerFrontEnd, cairn.ConsumerBackEnd),
	cairn.SpecClear:      enumValidator(cairn.ClearZero, "none"),
}

func enumValidator(legal ...string) func(key, value string) error {
	return func(key, value string) error {
		if slices.Contains(legal, value) {
			return nil
		}
		return fmt.Errorf("extra spec %s: %s: want %s: %w", key, quoteTruncated(value), strings.Join(legal, " or "), cairn.ErrInvalid)
	}
}

func checkRateLimitSpec(key, value string) error {
	_, err := cairn.ParseRate(map[string]string{key: value})
	return err
}

func checkStringSpec(key, value string) error {
	if legal, isEnum := allowedSpecValues[key]; isEnum && !slices.Contains(legal, value) {
		return fmt.Errorf("extra spec %s: %s: want %s: %w", key, quoteTruncated(value), strings.Join(legal[1:], " or "), cairn.ErrInvalid)
	}
	return nil
}

func typePB(v *fsm.View, t *cairn.ShareType) *pb.ShareType {
	specs := map[string]string{}
	maps.Copy(specs, t.Specs)
	for key, text := range stringSpecs {
		if value := *text(t); value != "" {
			specs[key] = value
		}
	}
	if t.Replication == cairn.ReplicationNone && v.OffersReplicas(t) {
		specs["replication_type"] = string(cairn.ReplicationDR)
	}
	if t.HasWritableReplicas {
		specs["replication_type"] = string(cairn.ReplicationWritable)
	}
	for key, length := range durationSpecFields(t) {
		if *length > 0 {
			specs[key] = time.Duration(*length).String()
		}
	}
	// Setting a time on a type with optional replicas would require pools that can replicate.
	if after := v.RebuildAfter(t); after > 0 && t.Replication != cairn.ReplicationNone {
		specs[specRebuildAfter] = after.String()
	} else if t.RebuildAfter == cairn.RebuildOff {
		specs[specRebuildAfter] = rebuildOff
	}
	for key, flag := range boolSpecs {
		specs[key] = strconv.FormatBool(*flag(t))
	}
	out := &pb.ShareType{
		Id: string(t.ID()), Name: t.Name, Description: t.Description, Format: string(t.Format), Specs: specs, CreatedAt: formatTimestamp(t.CreatedAt),
		Private: t.Private, Annotations: maps.Clone(t.Annotations), Version: t.Revision + 1, BackupSchedule: backupSchedulePB(t.Backups),
	}
	if t.DisplayName != "" {
		out.DisplayName = new(t.DisplayName)
	}
	for _, project := range t.Projects {
		out.Projects = append(out.Projects, string(project))
	}
	for _, project := range t.DefaultFor {
		out.DefaultFor = append(out.DefaultFor, string(project))
	}
	return out
}

func (c *caller) canSeeType(t *cairn.ShareType) bool {
	return !t.Private || c.boundProject() == "" || slices.ContainsFunc(t.Projects, c.canSee)
}

// visibleTypePB is like typePB, but does not reveal which other projects can use the type.
func (c *caller) visibleTypePB(v *fsm.View, t *cairn.ShareType) *pb.ShareType {
	out := typePB(v, t)
	if c.boundProject() != "" {
		out.Projects = nil
	}
	out.DefaultFor = slices.DeleteFunc(out.DefaultFor, func(project string) bool { return project != allProjects && !c.canSee(cairn.ProjectID(project)) })
	return out
}

func typeNotFoundError(text string) error {
	return fmt.Errorf("type %s: %w", quoteTruncated(text), cairn.ErrNotFound)
}

// typeChange returns the change of a command that takes a type's name, given its name or ID. The
// state machine reports a type that does not exist.
func typeChange(m *pb.Mutation, text string, command func(name string) fsm.Command) change {
	if !isID(text) {
		return changeFromCommand(m, command(text))
	}
	return change{mutation: m, replay: command, build: func(v *fsm.View) (fsm.Command, error) {
		t := v.FindType(text)
		if t == nil {
			return nil, typeNotFoundError(text)
		}
		return command(t.Name), nil
	}}
}

// CreateType creates a share type.
func (s *typeService) CreateType(ctx context.Context, req *pb.CreateTypeRequest) (*pb.CreateTypeResponse, error) {
	row, err := parseShareType(req.GetType())
	if err != nil {
		return nil, err
	}
	if row.Backups, err = s.parseTypeBackupSchedule(ctx, req.GetType().GetBackupSchedule()); err != nil {
		return nil, err
	}
	create := changeFromCommand(req.GetMutation(), &fsm.CreateType{Type: row})
	create.build = func(v *fsm.View) (fsm.Command, error) {
		if row.SectorSize() != 0 && v.CommandVersion() < fsm.SectorSizeVersion {
			return nil, fmt.Errorf("extra spec %s: can be used when every node is upgraded: %w", cairn.SpecSectorSize, cairn.ErrNotSupported)
		}
		return &fsm.CreateType{Type: row}, nil
	}
	create.buildLocal = create.build
	out, err := s.commitMutation(ctx, create)
	if err != nil {
		return nil, err
	}
	created := out.view.Type(out.id)
	switch {
	case created == nil && out.isDryRun:
		row.CreatedAt = s.nowNanos()
		created = &row
	case created == nil:
		return nil, objectDeletedError(cairn.KindType, out.id)
	}
	return &pb.CreateTypeResponse{Type: typePB(out.view, created), Notes: typeMarginNotes(nil, created)}, nil
}

// changeFromCommand wraps a ready-made Raft command in a change. The command does not depend on the
// cluster state.
func changeFromCommand(m *pb.Mutation, cmd fsm.Command) change {
	build := func(*fsm.View) (fsm.Command, error) { return cmd, nil }
	return change{mutation: m, buildLocal: build, build: build, replay: func(string) fsm.Command { return cmd }}
}

// ListTypes returns the share types that the caller can see.
func (s *typeService) ListTypes(ctx context.Context, req *pb.ListTypesRequest) (*pb.ListTypesResponse, error) {
	v, err := s.viewForRead(ctx, req.GetRead())
	if err != nil {
		return nil, err
	}
	response := &pb.ListTypesResponse{ServedProtocols: listServedProtocols(v), ProtectingTypes: map[string]string{}}
	for _, protocol := range response.GetServedProtocols() {
		if t := placement.ProtectingType(v, cairn.Protocol(protocol)); t != nil {
			response.ProtectingTypes[protocol] = t.Name
		}
	}
	for t := range filter(v.Types(), callerOf(ctx).canSeeType) {
		response.Types = append(response.Types, callerOf(ctx).visibleTypePB(v, t))
	}
	if req.GetIncludeBuiltIn() {
		for _, builtIn := range cairn.BuiltInTypes() {
			if t := v.UnstoredType(builtIn.Name); t != nil {
				response.Types = append(response.Types, unstoredTypePB(v, t))
			}
		}
		slices.SortFunc(response.Types, func(a, b *pb.ShareType) int { return strings.Compare(a.GetName(), b.GetName()) })
	}
	switch {
	case !req.GetIncludeCapacity() || req.GetRead().GetStale():
	case s.cfg.Leadership.IsLeader(): // Only the leader knows the free space.
		s.addCapacities(v, callerOf(ctx), response.GetTypes())
	default:
		response = cmp.Or(readFromLeader[pb.ListTypesResponse](ctx, s.Server, pb.TypeService_ListTypes_FullMethodName, req), response)
	}
	return response, nil
}

// listServedProtocols returns the protocols that some pool serves, directly or on a volume.
func listServedProtocols(v *fsm.View) (served []string) {
	for _, protocol := range slices.Concat(cairn.Protocols(cairn.FormatFiles), cairn.Protocols(cairn.FormatBlock)) {
		for pool := range v.Pools() {
			if slices.Contains(pool.Protocols, protocol) || slices.Contains(pool.Capabilities, protocol.VolumeCapability()) {
				served = append(served, string(protocol))
				break
			}
		}
	}
	return served
}

// unstoredTypePB converts a built-in type that gets its ID only when it is stored.
func unstoredTypePB(v *fsm.View, t *cairn.ShareType) *pb.ShareType {
	out := typePB(v, t)
	out.Id = t.Name
	return out
}

// GetType returns one share type.
func (s *typeService) GetType(ctx context.Context, req *pb.GetTypeRequest) (*pb.GetTypeResponse, error) {
	v, err := s.viewForRead(ctx, req.GetRead())
	if err != nil {
		return nil, err
	}
	if t := v.UnstoredType(req.GetName()); t != nil && req.GetIncludeBuiltIn() && req.GetFormat() == "" {
		return &pb.GetTypeResponse{Type: unstoredTypePB(v, t)}, nil
	}
	t := v.FindType(req.GetName())
	if format := cairn.Format(req.GetFormat()); format != "" && (t == nil || t.Format != format || string(t.ID()) != req.GetName()) {
		t = v.TypeByLabel(format, req.GetName())
	}
	if t == nil || !callerOf(ctx).canSeeType(t) {
		return nil, typeNotFoundError(req.GetName())
	}
	return &pb.GetTypeResponse{Type: callerOf(ctx).visibleTypePB(v, t)}, nil
}

// DeleteType deletes a share type that is not in use.
func (s *typeService) DeleteType(ctx context.Context, req *pb.DeleteTypeRequest) (*pb.DeleteTypeResponse, error) {
	if req.GetName() == "" {
		return nil, fmt.Errorf("type: name is missing: %w", cairn.ErrInvalid)
	}
	_, err := s.commitMutation(ctx, typeChange(req.GetMutation(), req.GetName(), func(name string) fsm.Command { return &fsm.DeleteType{Name: name} }))
	if errors.Is(err, cairn.ErrNotFound) && s.cfg.State.View().UnstoredType(req.GetName()) != nil {
		err = fmt.Errorf("type %s: is built in and unused, so there is nothing to delete; to replace it, create a type with this name: %w", req.GetName(), cairn.ErrNotFound)
	}
	return &pb.DeleteTypeResponse{}, err
}
