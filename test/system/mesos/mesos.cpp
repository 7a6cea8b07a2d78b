// Runs Apache Mesos 1.11.0 from the complete libmesos in the PyPI package mesos.scheduler.
//
//   mesos                       a master and an agent in one process: the master's API is at /api/v1, the agent's at
//                               /slave(1)/api/v1; configured by the usual variables MESOS_… and LIBPROCESS_…
//   mesos master|agent ZK_URL   one member of a cluster whose masters elect their leader in ZooKeeper
//   mesos-containerizer STEP …  the helper that the agent starts inside a new container
//
// The package has no headers. This file declares only the parts of the types that it uses, with the layout of 1.11.0.
#include <cstdio>
#include <cstdlib>
#include <dlfcn.h>
#include <new>
#include <string>
#include <sys/mman.h>
#include <unistd.h>

// stout/option.hpp
template <typename T>
class Option {
  enum { SOME, NONE } state;
  union { T value; };

public:
  Option() : state(NONE) {}
  Option(const T& some) : state(SOME), value(some) {}
  ~Option() { if (state == SOME) value.~T(); }
};

// Opaque types that are returned by value.
template <int bytes>
struct Opaque {
  char content[bytes];
  ~Opaque() {}
};

namespace process {
bool initialize(const Option<std::string>&, const Option<std::string>&, const Option<std::string>&);
}

namespace flags {
struct Warnings : Opaque<1024> {};
struct FlagsBase {
  Warnings load(const Option<std::string>& prefix, int argc, const char* const* argv, bool unknowns, bool duplicates);
};
}

namespace mesos {
namespace allocator { class Allocator; }
namespace internal {
namespace local {
struct Flags {
  Flags();
  void* virtuals;
  std::string workDirectory;
  int agents;
  char others[16384];
};
struct Pid : Opaque<512> {};
Pid launch(const Flags&, allocator::Allocator*);
}
namespace slave {
struct MesosContainerizerLaunch {
  struct Flags { Flags(); };
  flags::FlagsBase* getFlags();
  int execute();
};
struct NetworkCniIsolatorSetup {
  NetworkCniIsolatorSetup();
  flags::FlagsBase* getFlags();
  int execute();
};
}
}
}

class Duration { long nanoseconds; };
using Future = Opaque<16>;

// stout/try.hpp
template <typename T>
struct TryPointer {
  long state;
  T* value;
  Opaque<256> error;
};

namespace mesos {
class MasterInfo {};

namespace master::detector {
struct ZooKeeperMasterDetector { Future detect(const Option<MasterInfo>&); };
struct MasterDetector {
  static TryPointer<ZooKeeperMasterDetector> create(const Option<std::string>&, const Option<std::string>&, const Option<Duration>&);
};
}

namespace master::contender {
struct ZooKeeperMasterContender { void initialize(const MasterInfo&); Future contend(); };
struct MasterContender {
  static TryPointer<ZooKeeperMasterContender> create(const Option<std::string>&, const Option<std::string>&, const Option<Duration>&);
};
}
}

using namespace mesos;
using namespace mesos::internal;

// Replaces a virtual method of a class in the library. In its table, the methods follow the offset, the type and two
// destructors. Source: Itanium C++ ABI, section 2.5
template <typename Function>
static void replaceMethod(const char* table, int method, Function* replacement) {
  auto** slot = static_cast<Function**>(dlsym(RTLD_DEFAULT, table)) + 4 + method;
  const long page = reinterpret_cast<long>(slot) / getpagesize() * getpagesize();
  mprotect(reinterpret_cast<void*>(page), getpagesize(), PROT_READ | PROT_WRITE);
  *slot = replacement;
}

// The library's only entry point, local::launch, appoints the master in its own process as the leader. This makes it
// use Mesos' classes for ZooKeeper instead. The master inside an agent's process is no candidate, and stays idle.
static void electInZooKeeper(const std::string& url, bool isCandidate) {
  static auto* detector = master::detector::MasterDetector::create(url, {}, {}).value;
  replaceMethod("_ZTVN5mesos6master8detector24StandaloneMasterDetectorE", 0,
                +[](void*, const Option<MasterInfo>& previous) { return detector->detect(previous); });
  if (!isCandidate) return;
  static auto* contender = master::contender::MasterContender::create(url, {}, {}).value;
  const char* table = "_ZTVN5mesos6master9contender25StandaloneMasterContenderE";
  replaceMethod(table, 0, +[](void*, const MasterInfo& info) { contender->initialize(info); });
  replaceMethod(table, 1, +[](void*) { return contender->contend(); });
}

// Storage for the object of either step, because not all of their constructors are exported.
alignas(16) static char object[16384];
constexpr int FLAGS_OF_LAUNCH = 0xe0;

template <typename Step>
static int runStep(int argc, char** argv) {
  Step* step = reinterpret_cast<Step*>(object);
  new flags::Warnings(step->getFlags()->load(std::string("MESOS_CONTAINERIZER_"), argc, argv, false, false));
  return step->execute();
}

static int containerizer(int argc, char** argv) {
  const std::string step = argc > 0 ? argv[0] : "";
  if (step == "launch") {
    new (object + FLAGS_OF_LAUNCH) slave::MesosContainerizerLaunch::Flags();
    return runStep<slave::MesosContainerizerLaunch>(argc, argv);
  }
  if (step == "network-cni-setup") {
    new (object) slave::NetworkCniIsolatorSetup();
    return runStep<slave::NetworkCniIsolatorSetup>(argc, argv);
  }
  fprintf(stderr, "mesos-containerizer: there is no step '%s'\n", step.c_str());
  return 1;
}

int main(int argc, char** argv) {
  const std::string program = argv[0];
  const std::string suffix = "mesos-containerizer";
  if (program.size() >= suffix.size() && program.substr(program.size() - suffix.size()) == suffix) {
    return containerizer(argc - 1, argv + 1);
  }
  const std::string role = argc == 3 ? argv[1] : "";
  process::initialize(std::string(role == "agent" ? "slave(1)" : "master"), {}, {});
  if (role != "") electInZooKeeper(argv[2], role == "master");
  auto* flags = new local::Flags();
  flags->workDirectory = getenv("MESOS_WORK_DIR");
  flags->agents = role == "master" ? 0 : 1;
  new local::Pid(local::launch(*flags, nullptr));
  for (;;) pause();
}
