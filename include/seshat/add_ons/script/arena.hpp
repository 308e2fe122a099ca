// SPDX-License-Identifier: Apache-2.0
// seshat/add_ons/script/arena.hpp - the memory of an interpreter, saved and restored as a whole.
//
//   build the interpreter ──> save() ──> Image
//   for each script: restore(image) ──> run ──> restore(image) ──> run ...
//
//   base                           kScriptRegionOffset        used_end     kMaxBytes
//    │ AllocatorState, interpreter │ the script's allocations │ free       │
//
// Every run starts from the same bytes. So no script can leave anything behind, and a script's
// memory use does not depend on earlier scripts.
//
// The operating system may refuse to map the address space (`ulimit -v`). A program can call
// Arena::try_reserve_address_space() to detect this at startup.
//
// Guarantees: The lower 32 bits of every address depend only on the sequence of calls to the arena.
//             Lua hashes an address by these bits alone. So a table has the same iteration order on
//             every node, even if its keys are tables.
// Threads:    one owner makes every call. Any thread may call try_reserve_address_space().
// Copy:       this file alone; it needs mmap() and the standard library.
#ifndef SESHAT_ADD_ONS_SCRIPT_ARENA_HPP
#define SESHAT_ADD_ONS_SCRIPT_ARENA_HPP

#include <sys/mman.h>

#include <algorithm>
#include <array>
#include <bit>
#include <cstddef>
#include <cstdint>
#include <cstring>
#include <mutex>
#include <string>
#include <utility>
#include <vector>

namespace seshat::script {

// The memory allocator of a Lua interpreter. It can save and restore all of its memory at once.
class Arena {
 public:
  // The offset at which the memory of scripts begins. The interpreter lies below it. The offset is
  // fixed, so that scripts see the same addresses even if a later release has a larger interpreter.
  static constexpr std::uint32_t kScriptRegionOffset = 256 << 10;

  // The size of an arena's address space, which bounds the memory of a script.
  static constexpr std::size_t kMaxBytes = 256 << 20;

  // Maps address space. Physical memory is used only where something is stored.
  Arena();
  ~Arena();
  Arena(const Arena&) = delete;
  Arena& operator=(const Arena&) = delete;
  // Reserves address space for the next `arena_count` arenas. Returns false if the system refuses.
  [[nodiscard]] static bool try_reserve_address_space(std::size_t arena_count);
  // Returns whether the arena got its address space. If not, no other function may be called.
  [[nodiscard]] bool is_mapped() const { return base_ != nullptr; }

  // Frees all blocks.
  void clear();
  // Allocates, resizes or frees a block, like a lua_Alloc. `old_size` is the size that was
  // requested for `block`. Returns null if there is no room. Shrinking a block never fails.
  [[nodiscard]] void* reallocate(void* block, std::size_t old_size, std::size_t new_size);
  // Makes all later allocations start at kScriptRegionOffset. Returns false if earlier allocations
  // already reach that offset.
  [[nodiscard]] bool try_begin_script_region();
  [[nodiscard]] std::size_t used_bytes() const { return allocator_state().used_end; }
  // Sets the memory limit. Memory reported through try_charge_external_bytes() also counts towards
  // it.
  void set_limit_bytes(std::size_t bytes) { limit_bytes_ = std::min(bytes, kMaxBytes); }
  [[nodiscard]] std::size_t limit_bytes() const { return limit_bytes_; }
  // Counts `bytes` of memory outside the arena towards the memory limit. Returns false and counts
  // nothing if the limit would be exceeded.
  [[nodiscard]] bool try_charge_external_bytes(std::size_t bytes) {
    if (!has_room(bytes)) return false;
    external_bytes_ += bytes;
    return true;
  }
  // Undoes try_charge_external_bytes() for `bytes`.
  void release_external_bytes(std::size_t bytes) { external_bytes_ -= bytes; }
  // Gives the pages above kRetainedMemoryBytes back to the operating system. Call restore() before
  // the arena is used again.
  void release_excess_pages() {
    if (std::exchange(peak_used_bytes_, 0) <= kRetainedMemoryBytes) return;
    (void)madvise(base_ + kRetainedMemoryBytes, kMaxBytes - kRetainedMemoryBytes, MADV_DONTNEED);
  }

  // A saved copy of the arena's memory.
  struct Image {
    std::string interpreter_memory;
    std::string script_memory;
    [[nodiscard]] std::size_t size_bytes() const {
      return interpreter_memory.size() + script_memory.size();
    }
  };
  // Returns a copy of the arena's used memory, for restore().
  [[nodiscard]] Image save() const;
  // Overwrites the arena's memory with an image that save() has returned.
  void restore(const Image& image);

 private:
  using Offset = std::uint32_t;  // bytes from base_; 0 means no block

  // The sizes of small blocks are multiples of one granule. Blocks up to kMaxSmallBlockBytes are
  // carved out of chunks, and have one free list per size class. Larger blocks are multiples of
  // kPageBytes, and share one free list that is sorted by address.
  static constexpr std::size_t kGranuleBytes = 16;
  static constexpr std::size_t kLinearSizeClassCount = 32;  // the size classes 16, 32, ... 512
  static constexpr std::size_t kMaxSmallBlockBytes = 32 << 10;
  // Above 512 bytes, there are four size classes for each power of two.
  static constexpr std::size_t kSizeClassCount = kLinearSizeClassCount + 4 * 6;
  static constexpr std::size_t kSmallBlockChunkBytes = 64 << 10;
  static constexpr std::size_t kPageBytes = 4096;
  // How much memory the arena keeps between scripts. The rest is returned to the operating system.
  static constexpr std::size_t kRetainedMemoryBytes = 2 << 20;

  // The allocator's state, which is stored at the start of the arena.
  struct AllocatorState {
    Offset used_end = 0;              // the end of the last block
    Offset chunk_free_begin = 0;      // the start of the unused part of the current chunk
    Offset chunk_end = 0;             // the end of the current chunk
    Offset large_free_list_head = 0;  // the first free large block
    Offset interpreter_end = 0;
    std::array<Offset, kSizeClassCount> small_free_list_heads{};
  };

  struct FreeBlock {
    Offset next;
    std::uint32_t size;  // the block's size in bytes; set only in large blocks
  };

  [[nodiscard]] static std::size_t size_class_of(std::size_t size) {
    const std::size_t size_in_granules =
        (std::max<std::size_t>(size, 1) + kGranuleBytes - 1) / kGranuleBytes;
    if (size_in_granules <= kLinearSizeClassCount) return size_in_granules - 1;
    // There are four size classes between each power of two and the next.
    const auto log2_granules = static_cast<std::size_t>(std::bit_width(size_in_granules - 1)) - 1;
    const std::size_t sub_class_index =
        (size_in_granules - 1 - (std::size_t{1} << log2_granules)) >> (log2_granules - 2);
    return kLinearSizeClassCount + 4 * (log2_granules - 5) + sub_class_index;
  }

  [[nodiscard]] static std::size_t size_class_bytes(std::size_t size_class) {
    if (size_class < kLinearSizeClassCount) return (size_class + 1) * kGranuleBytes;
    const std::size_t log2_granules = 5 + (size_class - kLinearSizeClassCount) / 4;
    const std::size_t sub_class_index = (size_class - kLinearSizeClassCount) % 4;
    return ((std::size_t{1} << log2_granules) + ((sub_class_index + 1) << (log2_granules - 2))) *
           kGranuleBytes;
  }
  // Returns how many bytes an allocation of `size` bytes occupies.
  [[nodiscard]] static std::size_t rounded_block_bytes(std::size_t size) {
    return size <= kMaxSmallBlockBytes ? size_class_bytes(size_class_of(size))
                                       : (size + kPageBytes - 1) / kPageBytes * kPageBytes;
  }

  [[nodiscard]] AllocatorState& allocator_state() const {
    return *reinterpret_cast<AllocatorState*>(base_);
  }
  [[nodiscard]] FreeBlock& free_block_at(Offset offset) const {
    return *reinterpret_cast<FreeBlock*>(base_ + offset);
  }
  [[nodiscard]] Offset offset_of(const void* block) const {
    return static_cast<Offset>(static_cast<const char*>(block) - base_);
  }
  [[nodiscard]] bool has_room(std::size_t size) const {
    return size <= limit_bytes_ &&
           allocator_state().used_end + external_bytes_ <= limit_bytes_ - size;
  }
  [[nodiscard]] Offset allocate(std::size_t size) {
    if (size > kMaxBytes) return 0;
    return size <= kMaxSmallBlockBytes ? allocate_small(size)
                                       : allocate_large(rounded_block_bytes(size));
  }

  [[nodiscard]] Offset allocate_small(std::size_t size) {
    const std::size_t size_class = size_class_of(size);
    Offset& free_list_head = allocator_state().small_free_list_heads[size_class];
    if (free_list_head != 0) {
      const Offset block = free_list_head;
      free_list_head = free_block_at(block).next;
      return block;
    }
    const std::size_t block_bytes = size_class_bytes(size_class);
    if (allocator_state().chunk_end - allocator_state().chunk_free_begin < block_bytes) {
      // The rest of the old chunk is wasted.
      const Offset chunk = allocate_large(kSmallBlockChunkBytes);
      if (chunk == 0) return 0;
      allocator_state().chunk_free_begin = chunk;
      allocator_state().chunk_end = static_cast<Offset>(chunk + kSmallBlockChunkBytes);
    }
    const Offset block = allocator_state().chunk_free_begin;
    allocator_state().chunk_free_begin += static_cast<Offset>(block_bytes);
    return block;
  }

  // Allocates a large block: the first free one that fits, or new memory. Returns 0 if there is no
  // room. A linear search suffices, because there are few large blocks.
  [[nodiscard]] Offset allocate_large(std::size_t size) {
    Offset* free_list_link = &allocator_state().large_free_list_head;
    while (*free_list_link != 0 && free_block_at(*free_list_link).size < size)
      free_list_link = &free_block_at(*free_list_link).next;
    if (*free_list_link != 0) {
      const Offset block = *free_list_link;
      const FreeBlock free_block = free_block_at(block);
      *free_list_link = free_block.next;
      if (free_block.size > size) {
        const auto remainder_offset = static_cast<Offset>(block + size);
        free_block_at(remainder_offset) = {free_block.next,
                                           static_cast<std::uint32_t>(free_block.size - size)};
        *free_list_link = remainder_offset;
      }
      return block;
    }
    const Offset block = allocator_state().used_end;
    if (!has_room(size)) return 0;
    allocator_state().used_end += static_cast<Offset>(size);
    peak_used_bytes_ = std::max<std::size_t>(peak_used_bytes_, allocator_state().used_end);
    return block;
  }

  // Frees a block that was allocated with this `size`.
  void deallocate(Offset block, std::size_t size) {
    if (size > kMaxSmallBlockBytes) return deallocate_large(block, rounded_block_bytes(size));
    Offset& free_list_head = allocator_state().small_free_list_heads[size_class_of(size)];
    free_block_at(block).next = free_list_head;
    free_list_head = block;
  }

  // Frees a large block. Merges it with adjacent free blocks and with the unused end of the arena.
  void deallocate_large(Offset block, std::size_t size) {
    Offset* free_list_link = &allocator_state().large_free_list_head;
    Offset* link_to_preceding_block = nullptr;
    while (*free_list_link != 0 && *free_list_link < block) {
      link_to_preceding_block = free_list_link;
      free_list_link = &free_block_at(*free_list_link).next;
    }
    Offset next = *free_list_link;
    if (next != 0 && block + size == next) {
      size += free_block_at(next).size;
      next = free_block_at(next).next;
    }
    if (link_to_preceding_block != nullptr &&
        *link_to_preceding_block + free_block_at(*link_to_preceding_block).size == block) {
      block = *link_to_preceding_block;
      size += free_block_at(block).size;
      free_list_link = link_to_preceding_block;
    }
    if (next == 0 && block + size == allocator_state().used_end) {
      allocator_state().used_end = block;
      *free_list_link = 0;
      return;
    }
    free_block_at(block) = {next, static_cast<std::uint32_t>(size)};
    *free_list_link = block;
  }

  // Returns the offset at which the used memory ends. The free part of the last chunk does not
  // count as used. save() copies the memory up to this offset.
  [[nodiscard]] Offset live_memory_end() const {
    return allocator_state().chunk_end == allocator_state().used_end
               ? allocator_state().chunk_free_begin
               : allocator_state().used_end;
  }

  char* base_ = nullptr;
  std::size_t peak_used_bytes_ = 0;
  std::size_t limit_bytes_ = kMaxBytes;
  // The memory that the script uses outside the arena; see try_charge_external_bytes().
  std::size_t external_bytes_ = 0;
};

// =================================================================================================
// Bodies
// =================================================================================================

namespace arena_detail {

// Maps address space that begins at a multiple of 4 GB. Returns null if the system refuses. The
// first attempt lets the system choose an address. Later attempts ask for successively lower
// multiples of 4 GB.
inline char* map_aligned_range() {
  constexpr std::uintptr_t kAlignment = std::uintptr_t{1} << 32;
  constexpr int kMaxAttempts = 1000;
  char* address_hint = nullptr;
  for (int attempt = 0; attempt < kMaxAttempts; ++attempt) {
    void* const mapped = mmap(address_hint, Arena::kMaxBytes, PROT_READ | PROT_WRITE,
                              MAP_PRIVATE | MAP_ANONYMOUS | MAP_NORESERVE, -1, 0);
    if (mapped == MAP_FAILED) return nullptr;
    char* const range_start = static_cast<char*>(mapped);
    const std::uintptr_t misalignment = reinterpret_cast<std::uintptr_t>(range_start) % kAlignment;
    if (misalignment == 0) return range_start;
    munmap(mapped, Arena::kMaxBytes);
    address_hint = attempt == 0 ? range_start - misalignment : address_hint - kAlignment;
  }
  return nullptr;
}

// The address ranges that have been reserved for future arenas.
struct ReservedRanges {
  std::mutex mutex;
  std::vector<char*> base_addresses;
};
inline ReservedRanges& reserved_ranges() {
  static ReservedRanges instance;
  return instance;
}

}  // namespace arena_detail

inline bool Arena::try_reserve_address_space(std::size_t arena_count) {
  arena_detail::ReservedRanges& reserved = arena_detail::reserved_ranges();
  const std::lock_guard lock(reserved.mutex);
  while (reserved.base_addresses.size() < arena_count) {
    char* const base_address = arena_detail::map_aligned_range();
    if (base_address == nullptr) return false;
    reserved.base_addresses.push_back(base_address);
  }
  return true;
}

inline Arena::Arena() {
  arena_detail::ReservedRanges& reserved = arena_detail::reserved_ranges();
  const std::lock_guard lock(reserved.mutex);
  if (reserved.base_addresses.empty()) {
    base_ = arena_detail::map_aligned_range();
  } else {
    base_ = reserved.base_addresses.back();
    reserved.base_addresses.pop_back();
  }
  if (is_mapped()) clear();
}

inline void Arena::clear() {
  allocator_state() = AllocatorState{};
  allocator_state().used_end =
      static_cast<Offset>((sizeof(AllocatorState) + kPageBytes - 1) / kPageBytes * kPageBytes);
}

inline Arena::~Arena() {
  if (is_mapped()) munmap(base_, kMaxBytes);
}

inline void* Arena::reallocate(void* block, std::size_t old_size, std::size_t new_size) {
  if (new_size == 0) {
    if (block != nullptr) deallocate(offset_of(block), old_size);
    return nullptr;
  }
  if (block != nullptr && rounded_block_bytes(old_size) == rounded_block_bytes(new_size))
    return block;
  const Offset new_offset = allocate(new_size);
  if (new_offset == 0) return block != nullptr && new_size <= old_size ? block : nullptr;
  char* const new_block = base_ + new_offset;
  if (block != nullptr) {
    std::memcpy(new_block, block, std::min(old_size, new_size));
    deallocate(offset_of(block), old_size);
  }
  return new_block;
}

inline bool Arena::try_begin_script_region() {
  AllocatorState& state = allocator_state();
  if (state.used_end >= kScriptRegionOffset) return false;
  AllocatorState script_region_state;
  script_region_state.interpreter_end = state.used_end;
  script_region_state.used_end = kScriptRegionOffset;
  state = script_region_state;
  peak_used_bytes_ = kScriptRegionOffset;
  return true;
}

inline Arena::Image Arena::save() const {
  return {std::string(base_, allocator_state().interpreter_end),
          std::string(base_ + kScriptRegionOffset, live_memory_end() - kScriptRegionOffset)};
}

inline void Arena::restore(const Image& image) {
  release_excess_pages();
  std::memcpy(base_, image.interpreter_memory.data(), image.interpreter_memory.size());
  std::memcpy(base_ + kScriptRegionOffset, image.script_memory.data(), image.script_memory.size());
  peak_used_bytes_ = allocator_state().used_end;
}

}  // namespace seshat::script

#endif  // SESHAT_ADD_ONS_SCRIPT_ARENA_HPP
