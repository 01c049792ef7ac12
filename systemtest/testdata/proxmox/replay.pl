# usage: perl -T replay.pl VERSION FILE
#
# Repeats the calls that record.pl has written, which it reads from standard input, and writes them
# with their new results to file descriptor 3. VERSION is that of Proxmox's storage API. FILE is the
# stream of an import or export. All arguments of the calls are tainted.
use strict;
use warnings;

use JSON::PP ();
use Time::HiRes ();
use Scalar::Util qw(tainted);

my ($version, $file) = map { /(.*)/s } @ARGV;
my $storages;

# This is all that the plugin uses of Proxmox.
require './cluster.pl';
sub PVE::Storage::APIVER { return $version }
sub PVE::Storage::config { return { ids => $storages } }
sub PVE::Storage::Plugin::register { }
$INC{'PVE/Storage/Plugin.pm'} = __FILE__;

require PVE::Storage::Custom::CairnPlugin;
my $plugin = 'PVE::Storage::Custom::CairnPlugin';
die "Proxmox would warn of API version ${\$plugin->api()}\n" if $plugin->api() != $version;

my $json = JSON::PP->new->canonical;
open(my $log, '>&=', 3) or die "file descriptor 3: $!\n";
my $taint = substr($^X, 0, 0);

sub taint {
    my ($value) = @_;
    return { map { $_ => taint($value->{$_}) } keys %$value } if ref($value) eq 'HASH';
    return [map { taint($_) } @$value] if ref($value) eq 'ARRAY';
    return defined($value) ? $value . $taint : undef;
}

for my $call (map { $json->decode($_) } <STDIN>) {
    my ($method, $stream) = $call->{method} =~ /(\w+)/;
    my @arguments = @{ taint($call->{arguments} // []) };
    for (grep { defined($_) && $_ eq '$FILE' } @arguments) {
        open($stream, $method eq 'volume_import' ? '<' : '>', $file) or die "$file: $!\n";
        $_ = $stream;
    }
    $storages = taint($call->{storages});
    my $start = Time::HiRes::time();
    my @results = eval { $call->{list} ? $plugin->$method(@arguments) : scalar($plugin->$method(@arguments)) };
    my $error = $@;
    die "$method returns a tainted value\n" if $method =~ /^(path|\w+_image|create_base|volume_size_info)$/ && grep { tainted($_) } @results;
    delete @$call{qw(error results)};
    $call->{prefix} = $arguments[1]{'cairn-prefix'} if $method eq 'on_add_hook';
    print {$log} $json->encode({ %$call, seconds => Time::HiRes::time() - $start, $error ? (error => "$error") : (results => \@results) }), "\n";
}
