package cli

import (
	"context"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/cairn-storage/cairn"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// shareKind distinguishes file shares from volumes. Both have the same lifecycle and use the same
// commands; for volumes, help texts and references say "volume".
type shareKind struct {
	kind   cairn.Kind
	format cairn.Format
	// requestFormat is the storage format (files or block) to send in a create request. It is empty
	// for file shares, because the server derives their format from the share type, as the first
	// release did.
	requestFormat cairn.Format
	defaultType   string
	// serviceAddressProtocols names the protocols that support a service address, for help texts.
	serviceAddressProtocols string
}

var (
	fileShares = shareKind{cairn.KindShare, cairn.FormatFiles, "", cairn.DefaultType, "NFS and SMB"}
	volumes    = shareKind{cairn.KindVolume, cairn.FormatBlock, cairn.FormatBlock, cairn.VolumeType, "iSCSI and synchronous NBD"}
)

// newCommand builds a share or volume command from a spec written for file shares.
func (n shareKind) newCommand(a *App, s commandSpec) *cobra.Command {
	if n == fileShares {
		return a.newCommand(s)
	}
	run, hasShareArg := s.run, len(s.args) > 0 && s.args[0].name == shareArg.name
	s.short, s.long, s.example = n.adaptHelpText(s.short), n.adaptHelpText(s.long), n.adaptHelpText(s.example)
	if hasShareArg {
		s.args = slices.Clone(s.args)
		s.args[0] = volumeArg
		s.run = func(ctx context.Context, r *runner, args []string) error {
			return run(ctx, r, append([]string{n.withKindPrefix(args[0])}, args[1:]...))
		}
	}
	return a.newCommand(s)
}

// adaptHelpText rewrites a help text about file shares so that it applies to this kind: for
// volumes, "share" becomes "volume".
func (n shareKind) adaptHelpText(text string) string {
	if n == fileShares {
		return text
	}
	return strings.NewReplacer("share", "volume", "SHARE", "VOLUME", "docs", "db").Replace(text)
}

// addProtocolFlag adds --proto to a command that creates a share of this kind.
func (n shareKind) addProtocolFlag(cmd *cobra.Command, protocol *string) {
	all := mapToStrings(cairn.Protocols(n.format), func(p cairn.Protocol) string { return string(p) })
	cmd.Flags().StringVar(protocol, "proto", "", "access protocol: "+strings.Join(all, " or ")+" (default: the first one that the cluster serves)")
	mustRegisterCompletion(cmd, "proto", cobra.FixedCompletions(all, cobra.ShellCompDirectiveNoFileComp))
}

// nameCompleter returns the shell completion function for share names or volume names, depending on
// n.
func (n shareKind) nameCompleter() completer {
	if n == volumes {
		return completeVolumes
	}
	return completeShares
}

// withKindPrefix returns "KIND/NAME" for a name given with or without the kind prefix.
func (n shareKind) withKindPrefix(typed string) string {
	return string(n.kind) + "/" + trimKindPrefix(n.kind, typed)
}

// addVolumePrefixToSnapshot prefixes the path of a volume's snapshot with "volume/", so that
// "db/before" becomes "volume/db/before". It returns other names unchanged.
func (n shareKind) addVolumePrefixToSnapshot(typed string) string {
	if path := trimKindPrefix(cairn.KindSnapshot, typed); n == volumes && strings.Count(path, "/") == 1 {
		return n.withKindPrefix(path)
	}
	return typed
}

// kindOfShare reports the kind of an existing share: file share or volume.
func kindOfShare(s *pb.Share) shareKind {
	if cairn.Protocol(s.GetProtocol()).Traits().Format == cairn.FormatBlock {
		return volumes
	}
	return fileShares
}

func shareRef(s *pb.Share) string { return kindOfShare(s).withKindPrefix(s.GetName()) }

// shareNameToRef converts a name as used in requests ("docs" or "volume/db") to a KIND/NAME
// reference for messages.
func shareNameToRef(name string) string {
	if strings.HasPrefix(name, string(cairn.KindVolume)+"/") {
		return name
	}
	return fileShares.withKindPrefix(name)
}
